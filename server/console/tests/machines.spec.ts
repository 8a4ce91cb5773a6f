import type { Schemas } from './support/cluster';
import { button, card, confirm, expect, expectAccessible, link, rows, test } from './support/fixtures';
import { HOSTILE, SHOWN } from './support/hostile';
import type { Namespace } from './support/namespace';

/** Reports as an agent does. */
async function report(ns: Namespace, name: string, fields: object = {}): Promise<void> {
  await ns.send('PUT', `workers/${name}/machine`, { instance: name, queues: ['jobs'], tasks: ['job'], ...fields });
}

/** Claims and starts a run. Returns a function that sends a request about it. */
async function start(ns: Namespace, worker: string): Promise<(path: string, fields: object) => Promise<unknown>> {
  const claim = { worker, queues: ['jobs'], wait: '30s', lease: '60s', capacity: 4 };
  const [{ run, token }] = (await ns.send<{ runs: [Schemas['ClaimedRun']] }>('POST', 'claims', claim)).runs;
  const send = (path: string, fields: object) => ns.send('POST', path, { worker, runs: [{ run, token, ...fields }] });
  await send('heartbeats', {});
  return send;
}

test('machines show their load, runs and tasks, and one that signed off is forgotten', async ({ page, ns, open }) => {
  await ns.put('job');
  await report(ns, 'web-1', { running: 1, tasks: ['job', 'rotate'], more_tasks: 3 });
  await report(ns, 'web-2');
  await report(ns, 'web-2', { signs_off: true });
  await ns.fail('job', 'by a worker that is no machine');
  const run = await ns.trigger('job');
  await start(ns, 'web-1');

  const machines = rows(card(page, 'Machines'));
  await open('machines', { role: 'viewer' });
  await expect(machines).toHaveText([/web-1\s*Alive.*1 of 4.*5 tasks/s, /web-2\s*Signed off/]);
  await expect(machines.getByRole('button')).toHaveCount(0);
  await expect(link(page, 'Lost 0')).toBeVisible();
  await expect(link(page, /^job: Running/)).toHaveAttribute('href', new RegExp(`runs/${run}$`));
  await page.getByText('5 tasks').click();
  await expect(machines.getByRole('listitem')).toHaveText(['job', 'rotate', 'and 3 more']);
  await expectAccessible(page);

  await open('machines');
  await button(machines.filter({ hasText: 'web-2' }), 'Forget').click();
  await confirm(page, 'Forget');
  await expect(machines).toHaveText([/web-1/]);
});

test('the overview leads to the lost ones among 500 machines, and to a queue without workers @long', async ({
  page,
  open,
}) => {
  // A node takes a minute to find either, so the test answers for it.
  const at = new Date().toISOString();
  const workers = Array.from({ length: 500 }, (_, index): Schemas['WorkerView'] => ({
    name: `web-${index}`,
    state: index < 490 ? 'alive' : 'lost',
    since: at,
    heard_at: at,
    busy: HOSTILE,
    machine: { tasks: [`job-${index}`], more_tasks: 0, any_task: false, running: 0, duplicate: false, last_runs: [] },
  }));
  const findings: Schemas['Finding'][] = [
    ...workers.slice(490).map(({ name }) => ({ kind: 'worker', name, code: 'worker_lost', message: 'it is silent' })),
    { kind: 'queue', name: 'jobs', code: 'no_workers', message: HOSTILE },
  ];
  await page.route(/\/workers\?/, (route) => route.fulfill({ json: { items: workers } }));
  await page.route(/\/findings/, (route) => route.fulfill({ json: { items: findings } }));

  await open();
  const attention = card(page, 'Needs attention');
  await expect(attention.getByRole('listitem')).toHaveCount(7);
  await expect(attention.getByRole('listitem')).toContainText(['Machine web-490', SHOWN]);
  await expect(link(attention, 'Queue jobs')).toHaveAttribute('href', /queues\/jobs$/);
  await link(attention, '5 more machines').click();
  const machines = rows(card(page, 'Machines'));
  await expect(machines).toHaveCount(10);
  await link(page, 'All 500').click();
  await expect(machines).toHaveCount(50);
  await expect(machines.first()).toHaveText(/web-490\s*Lost/);
  await page.getByRole('searchbox').fill('web-49');
  await expect(machines.first()).toHaveText(/web-49\s*Alive/);
  await page.getByRole('searchbox').fill('JOB-321');
  await expect(machines).toHaveText([/web-321/]);
  await expect(machines).toContainText(SHOWN);
});

test('a run shows its wait, and every start with its worker @long', async ({ page, ns, open }) => {
  await ns.put('job', { retry: { max_attempts: 2, initial: '1s', max: '1s' } });
  const id = await ns.trigger('job');
  await open(`runs/${id}`);
  await expect(card(page, 'Summary')).toContainText(/Waited\s*\d/);
  for (const [worker, outcome] of [
    ['web-1', { result: 'release' }],
    ['web-2', { result: 'fail', error: 'disk full' }],
  ] as const) {
    const send = await start(ns, worker);
    await send('completions', outcome);
  }
  await start(ns, 'web-3');
  await expect(rows(card(page, 'Attempts'))).toHaveText([
    /2\s*Running\s*web-3/,
    /1\s*Failed\s*web-2.*disk full/s,
    /1\s*Released\s*web-1/,
  ]);

  const run = await ns.run(id);
  const earlier = new Date(Date.parse(run.starts?.[0]?.at ?? '') - 11 * 60_000).toISOString();
  await page.route(`**/runs/${id}`, (route) => route.fulfill({ json: { ...run, due_at: earlier, fired_at: earlier } }));
  await expect(card(page, 'Summary')).toContainText(/Waited\s*11m\s*Started/);
});

test('a broadcast names its machines and those left out, and its parts count as no tasks @long', async ({
  page,
  ns,
  open,
}) => {
  await ns.put('job', { broadcast: {} });
  for (const worker of ['web-1', 'web-2', 'web-3']) {
    await report(ns, worker);
    await ns.send('POST', 'claims', { worker, queues: ['jobs'] });
  }
  await report(ns, 'web-3', { signs_off: true });
  const id = await ns.trigger('job');
  await ns.work({}, 'web-1');

  await open(`runs/${id}`);
  await expect(card(page, 'Left out')).toContainText(/1 worker\..*Signed off\s*web-3/s);
  await expect(rows(card(page, 'Parts'))).toHaveText([/web-1\s*Succeeded/, /web-2\s*Pending/]);
  await link(page, 'Not succeeded').click();
  await expect(rows(card(page, 'Parts'))).toHaveText([/web-2/]);
  await expectAccessible(page);
  await ns.work({}, 'web-2');
  await open('runs');
  await expect(card(page, 'Runs')).toContainText(/Succeeded\s*1 left out/);
  await open();
  await expect(link(page, /^Tasks 1 /)).toBeVisible();
});

test('a log keeps the last update of a line @long', async ({ page, ns, open }) => {
  await ns.put('job');
  const id = await ns.trigger('job');
  const send = await start(ns, 'web-1');
  const pieces = ['one\r\n10%\r2', '0%\r', '\x1b[K', '100%\r', '\ntwo\r\r\n\r1 of 2', '\r2 of 2\r'];
  await send('logs', { lines: pieces.map((text, number) => ({ number, text })) });
  await open(`runs/${id}`);
  await expect.poll(() => page.getByRole('log').textContent()).toBe('one\n100%\ntwo\n2 of 2');
});

test('the form creates a task without a payload @long', async ({ page, ns, open }) => {
  await open('new-task');
  await page.getByRole('textbox', { name: 'Name', exact: true }).fill('plain');
  await button(page, 'Create').click();
  await expect(page).toHaveTitle('plain · Campanile');
  expect((await ns.task('plain')).payload ?? null).toBeNull();
});
