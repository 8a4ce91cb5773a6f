import { writeFileSync } from 'node:fs';

import { recordWrites, REFUSAL, refuseNext } from './support/answers';
import type { Schemas } from './support/cluster';
import { button, card, confirm, expect, expectAccessible, link, rows, test } from './support/fixtures';
import { HOSTILE, SHOWN } from './support/hostile';
import { NO_RETRY, QUEUE } from './support/namespace';
import { expectButtonRefused, expectDialogRefused, expectRefused } from './support/refusals';

test('runs are filtered by state, time and label', async ({ page, ns, open }) => {
  await ns.put('invoices', { labels: { team: 'billing' } });
  await ns.put('cleanup');
  await ns.fail('invoices', 'no printer');
  await ns.fail('cleanup', 'no disk');
  await ns.trigger('invoices');
  await open('runs');
  await expect(rows(card(page, 'Runs'))).toHaveCount(3);
  await button(page, 'Failed 2').click();
  await expect(rows(card(page, 'Runs'))).toHaveText([/no disk/, /no printer/]);
  await page.getByLabel('Task labels').fill('team=billing');
  await expect(rows(card(page, 'Runs'))).toHaveText([/no printer/]);
  await page.getByLabel('Time range').selectOption('Between…');
  await page.getByLabel('To (local time)').fill('2020-01-01T00:00');
  await expect(page.getByText('No run matches')).toBeVisible();
});

test('a filter that is not understood lists nothing, and offers no action', async ({ page, ns, open }) => {
  await ns.put('job');
  await ns.trigger('job');
  await open('runs?task=job');
  const cancel = button(page, 'Cancel all matches');
  for (const [filter, error] of Object.entries({
    'labels=team:billing': 'team:billing is not a label',
    'run_labels=order%3D1,urgent': 'urgent is not a label',
    'state=pending,stuck': 'stuck is not a state',
    'state=delayed,failed': 'alone',
    'until=1w': '1w is neither a time nor a span',
  })) {
    await page.evaluate((hash) => (location.hash = hash), `/${ns.name}/runs?task=job`);
    await expect(cancel).toBeVisible();
    await page.evaluate((hash) => (location.hash = hash), `/${ns.name}/runs?task=job&${filter}`);
    await expect(page.getByRole('alert')).toContainText(error);
    await expect(cancel).toBeHidden();
    await expect(rows(card(page, 'Runs'))).toHaveCount(0);
  }
});

test('a time is typed, and selects by the time that the list shows', async ({ page, ns, open }) => {
  await ns.put('remind');
  const { run: id, due_at } = await ns.send<Schemas['Triggered']>('POST', 'tasks/remind/trigger', { delay: '30d' });
  const listed = rows(card(page, 'Runs'));
  const from = page.getByLabel('From (UTC)');
  await open('runs');
  await page.getByLabel('Times').selectOption('UTC');
  await page.getByLabel('Time range').selectOption('Between…');
  await from.focus();
  await page.keyboard.type('0');
  await expect(page.getByText('The time is incomplete')).toBeVisible();
  await expect(button(page, 'Cancel all matches')).toBeHidden();
  await page.keyboard.type('1012020');
  await expect(from).toHaveValue(/^2020-01-01T/);
  await expect(from).toBeFocused();
  await expect(page).toHaveURL(/since=2020-01-01T/);

  const shown = (await listed.locator('time').first().innerText()).slice(0, 19).replace(' ', 'T').replace(/:00$/, '');
  await from.fill(shown);
  await page.getByLabel('To (UTC)').fill(shown);
  await expectAccessible(page);
  await button(page, 'Cancel all matches').click();
  await confirm(page, 'Cancel runs');

  // A cancelled job keeps its due time.
  const due = new RegExp(`Due\\s*${due_at?.slice(0, 19).replace('T', ' ')}`);
  await page.getByLabel('Time range').selectOption('Any time');
  await expect(listed).toContainText('Cancelled');
  await expect(listed).toContainText(due);
  await link(page, id).click();
  await expect(card(page, 'Summary')).toContainText(due);
  await expect(card(page, 'Summary')).toContainText(/Submitted.*Ended/s);
});

test('a refused change of a run, a queue or a worker says why', async ({ page, ns, open }) => {
  await ns.put('job', { retry: { max_attempts: 2, initial: '1h', max: '1h' } });
  await ns.put('once');
  await ns.putWorkflow('order', { approve: { signal: {} } });
  await ns.fail('once', 'no disk');
  await open(`runs/${await ns.fail('job', 'no disk')}`);
  await expectButtonRefused(page, 'Retry now', '/retry-now');
  await expectDialogRefused(page, 'Change priority', 'Change', '/priority');
  await expectDialogRefused(page, 'Cancel run', 'Cancel run', '/cancel');

  const { run } = await ns.send<Schemas['Triggered']>('POST', 'tasks/job/trigger', { delay: '1h' });
  await open(`runs/${run}`);
  await button(page, 'Reschedule').click();
  await ns.send('POST', `runs/${run}/cancel`);
  await expectRefused(page, 'Reschedule', run);

  await open(`runs/${await ns.trigger('order')}`);
  await expectButtonRefused(page, 'Pause', '/pause');
  const resumes = recordWrites(page, '/resume');
  await button(page, 'Pause').dblclick();
  await expect(button(page, 'Resume')).toBeEnabled();
  expect(resumes).toEqual([]);

  await open('queues/jobs?tab=workers');
  await expectButtonRefused(page, 'Pause queue', '/queues/jobs');
  await expectButtonRefused(page, 'Pause', '/pause');
  await expectDialogRefused(page, 'Drain', 'Drain', '/drain');
  await ns.send('PUT', 'workers/gone/machine', { instance: 'a', queues: ['jobs'] });
  await ns.send('PUT', 'workers/gone/machine', { instance: 'a', queues: ['jobs'], signs_off: true });
  await expectDialogRefused(page, 'Forget', 'Forget', '/workers/gone');
  await link(page, 'Dead letters').click();
  await refuseNext(page, '/purge');
  await button(page, 'Purge all').click();
  await button(page.getByRole('dialog'), 'Purge').click();
  await expect(page.getByRole('list', { name: 'Matches' })).toContainText(REFUSAL);

  await open('runs?task=job');
  await refuseNext(page, '/cancel');
  await button(page, 'Cancel all matches').click();
  await button(page.getByRole('dialog'), 'Cancel runs').click();
  await expect(page.getByRole('list', { name: 'Matches' })).toContainText(REFUSAL);
});

test('a step that begins to wait does not disturb the answer to another', async ({ page, ns, open }) => {
  await ns.putWorkflow('order', {
    audit: { needs: ['pack'], signal: {} },
    pack: { target: QUEUE },
    review: { signal: {} },
  });
  const id = await ns.trigger('order');
  await open(`runs/${id}`);
  await button(card(page, 'Step review'), 'Approve').click();
  await page.getByLabel('Comment').fill('looks right');
  await ns.work();
  await expect(card(page, 'Steps')).toContainText(/2\s+awaiting signal/);
  await expect(page.getByLabel('Comment')).toBeFocused();

  // Nor does the end of its own wait.
  await ns.send('POST', `runs/${id}/steps/review/signal`, {});
  await expect(card(page, 'Steps')).toContainText(/1\s+awaiting signal/);
  await expect(page.getByRole('dialog', { name: 'review' }).getByLabel('Comment')).toHaveValue('looks right');
});

test('a run says that a breaker holds it, and that its data was erased', async ({ page, ns, open }) => {
  await ns.put('deliver', { breaker: { after: 1, probe: '1h' }, payload: { card: 4111 } });
  await ns.send('POST', 'tasks/deliver/trigger', { payload: { card: 4242 }, labels: { customer: 'ann' } });
  const failed = await ns.work({ result: 'fail', error: 'no answer' });
  await open(`runs/${await ns.trigger('deliver')}`);
  await expect(page.getByText('Held by breaker')).toBeVisible();
  await expect(page.getByRole('main')).toContainText(/is open after 1 failure.*the next may start in/s);

  await ns.send('POST', 'runs:erase', { run_labels: { customer: 'ann' } });
  await open(`runs/${failed}`);
  await expect(page.getByText("This run's data was erased")).toBeVisible();
  await expect(card(page, 'Input')).toContainText('Erased');
  await expect(button(page, 'Retry')).toBeHidden();
});

test('a waiting run says why, and is prioritized, retried at once, cancelled and retried', async ({
  page,
  ns,
  open,
}) => {
  await ns.put('job', { retry: { max_attempts: 3, initial: '1h', max: '1h' }, payload: { n: 1 } });
  await ns.send('PUT', 'queues/jobs', { paused: true });
  const id = await ns.trigger('job');
  await open(`runs/${id}`);
  await expect(page.getByRole('main')).toContainText('is paused');
  await button(page, 'Change priority').click();
  await page.getByRole('spinbutton').fill('42');
  await confirm(page, 'Change');
  expect((await ns.run(id)).priority).toBe(42);

  await ns.send('PUT', 'queues/jobs', { paused: false });
  await ns.work({ result: 'fail', error: 'no connection' });
  await expect(rows(card(page, 'Attempts'))).toContainText('no connection');
  await button(page, 'Retry now').click();
  await expect.poll(async () => (await ns.run(id)).state).not.toBe('retrying');
  await button(page, 'Cancel run').click();
  await confirm(page, 'Cancel run');
  await button(page, 'Retry').click();
  await page.getByLabel('Payload').fill('{"n": 2}');
  await confirm(page, 'Retry');
  const retried = await ns.work({ output: 'done' });
  expect(await ns.run(retried)).toMatchObject({ retry_of: id, payload: { n: 2 } });
  await expect(card(page, 'Output')).toContainText('done');
});

test("a command's output appears while it runs", async ({ page, cluster, ns, open }) => {
  const script = `printf '\\033[31mfirst\\033[0m\\n'; until [ -e "$1" ]; do sleep 0.1; done; echo second >&2`;
  await ns.put('command', {
    target: { exec: { shell: true, argv: [script, cluster.file('continue')] } },
    timeout: '5m',
  });
  await open(`runs/${await ns.trigger('command')}`);
  await expect(page.getByRole('log')).toHaveText('first');
  writeFileSync(cluster.file('continue'), '');
  await expect(page.getByRole('log')).toHaveText('first second');
});

test("a worker's log appears while it runs, and says what is missing @long", async ({ page, cluster, ns, open }) => {
  await ns.put('job');
  await open(`runs/${await ns.trigger('job')}`);
  await expect(card(page, 'Log')).toContainText('Nothing has been logged yet');
  await ns.work();
  await expect(card(page, 'Log')).toContainText('Nothing was logged');

  await open(`runs/${await ns.trigger('job')}`);
  const claim = { worker: 'w', queues: ['jobs'], max: 1, wait: '30s', lease: '60s' };
  const [{ run, token }] = (await ns.send<{ runs: [Schemas['ClaimedRun']] }>('POST', 'claims', claim)).runs;
  const send = (path: string, fields: object) =>
    ns.send('POST', path, { worker: 'w', runs: [{ run, token, ...fields }] });
  await send('heartbeats', {});
  await send('logs', { lines: [{ number: 0, text: '\x1b[31mfirst\x1b[0m \x1b]0;title\x07\n' }] });
  const first = 'first \\u001b]0;title\\u0007';
  await expect(page.getByRole('log')).toHaveText(first);
  await send('logs', { lines: [{ number: 5, text: `${HOSTILE}\n`, error: true }] });
  await send('completions', { result: 'fail', error: 'no', output_tail: HOSTILE });
  await expect(page.getByRole('log')).toHaveText(`${first} [output left out] ${SHOWN}`);
  await expect(page.getByRole('group', { name: 'End of the log' })).toHaveText(SHOWN);

  await cluster.kill(3);
  try {
    await page.reload();
    await expect(card(page, 'Log')).toContainText('Lines may be missing: node 3 does not respond.');
    await expectAccessible(page);
  } finally {
    await cluster.startAll();
  }
  await expect(card(page, 'Log')).not.toContainText('Lines may be missing');
  await expect(page.getByRole('log')).toHaveText(`${first} [output left out] ${SHOWN}`);
});

test('a workflow is paused, approved and retried from a step', async ({ page, ns, open }) => {
  await ns.putWorkflow('order', {
    reserve: { target: QUEUE },
    approve: { needs: ['reserve'], signal: { fail_unless: 'output.ok' } },
    ship: { needs: ['approve'], target: QUEUE },
  });
  const id = await ns.trigger('order');
  await open(`runs/${id}`);
  const step = (name: RegExp) => card(page, 'Steps').getByRole('button', { name });
  await expect(step(/^ship Waiting/)).toBeVisible();
  await button(page, 'Pause').click();
  await button(page, 'Resume').click();
  await ns.work({ output: { hold: 7 } });
  await button(page, 'Reject').click();
  await confirm(page, 'Reject');
  await expect(step(/^approve Failed/)).toBeVisible();
  await step(/^reserve Succeeded/).click();
  await expect(card(page, 'Step reserve')).toContainText('"hold": 7');

  await step(/^approve Failed/).click();
  await button(page, 'Retry from this step').click();
  await confirm(page, 'Retry');
  await expect(step(/^reserve Succeeded kept/)).toBeVisible();
  await button(page, 'Approve').click();
  await confirm(page, 'Approve');
  await ns.work();
  await link(page, 'Gantt').click();
  await expect(step(/Succeeded/)).toHaveText([/reserve/, /approve/, /ship/]);
});

test('Reject fails a step that takes any signal, and the next step never runs @long', async ({ page, ns, open }) => {
  await ns.putWorkflow('order', { approve: { signal: {} }, ship: { needs: ['approve'], target: QUEUE } });
  const id = await ns.trigger('order');
  await open(`runs/${id}`);
  await button(page, 'Reject').click();
  await page.getByLabel('Reason').fill('over budget');
  await confirm(page, 'Reject');
  await expect(card(page, 'Step approve')).toContainText('over budget');
  await expect.poll(async () => (await ns.run(id)).state).toBe('failed');
  const { items } = await ns.send<Schemas['Page_StepView']>('GET', `runs/${id}/steps`);
  expect(items.map(({ state, run }) => [state, run])).toEqual([
    ['failed', undefined],
    ['blocked', undefined],
  ]);
});

test('approvals are counted, show what they ask, and keep a comment @long', async ({ page, cluster, ns, open }) => {
  const approve = {
    signal: { prompt: HOSTILE, fail_unless: 'output.ok' },
    with: { note: 'payload.note' },
    timeout: '1d',
  };
  await ns.putWorkflow('refund', { approve, pay: { needs: ['approve'], target: QUEUE } });
  await ns.putWorkflow('deploy', { review: { signal: { not_by_starter: true } } });
  const start = async (task: string, note: string): Promise<string> =>
    (await ns.send<Schemas['Triggered']>('POST', `tasks/${task}/trigger`, { payload: { note, other: 1 } })).run;
  const first = await start('refund', HOSTILE);
  const second = await start('refund', 'second');
  await start('deploy', 'v2');
  const refunds = card(page, /^refund: approve/);
  const dialog = page.getByRole('dialog');

  await open('', { role: 'viewer' });
  await link(page, /^Approvals 3/).click();
  await expect(refunds).toContainText([SHOWN, 'second']);
  await expect(refunds.first().getByLabel('Data')).toHaveText(`{ "note": "${SHOWN}" }`);
  await expect(card(page, /^deploy: review/).getByLabel('Data')).toContainText('"other": 1');
  await expect(page.locator('main button, main img')).toHaveCount(0);
  await expectAccessible(page);

  await open('approvals');
  await expect(button(card(page, /^deploy: review/), 'Approve')).toBeDisabled();
  await page.getByLabel('Task', { exact: true }).fill('refund');
  await expect(card(page, /^deploy: review/)).toHaveCount(0);
  await button(refunds.first(), 'Approve').click();
  await page.getByLabel('Comment').fill(HOSTILE);
  await expectAccessible(page);
  await confirm(page, 'Approve');
  await expect(refunds).toHaveCount(1);

  // Someone else answers while the dialog is open.
  await button(refunds, 'Approve').click();
  const grants = [{ role: 'admin' }];
  const { secret } = await cluster.send<Schemas['TokenCreated']>('POST', 'tokens', { name: 'colleague', grants });
  const signal = `${cluster.url()}/v1/namespaces/${ns.name}/runs/${second}/steps/approve/signal`;
  await fetch(signal, {
    method: 'POST',
    headers: { Authorization: `Bearer ${secret}` },
    body: '{"output": {"ok": true}}',
  });
  await expect(page.getByText('No step of this task waits')).toBeVisible();
  await button(dialog, 'Approve').click();
  await expect(dialog.getByRole('alert')).toHaveText('token:colleague has answered it already.');

  await open(`runs/${first}?step=approve`, { role: 'viewer' });
  await expect(card(page, 'Step approve')).toContainText(`Signal from file:admin Comment ${SHOWN}`);
  await expect(card(page, 'Step approve').getByLabel('Data')).toContainText(SHOWN);
  await expectAccessible(page);
});

test('an approval fits its condition, and a rejection is seen by everyone after it @long', async ({
  page,
  ns,
  open,
}) => {
  await ns.putWorkflow('pay', { approve: { signal: { fail_unless: 'output.approved && output.limit > 5' } } });
  await ns.putWorkflow('batch', { call: { task: 'pay' } });
  const first = await ns.trigger('batch');
  const dialog = page.getByRole('dialog');
  await open('approvals?task=batch');
  await expect(link(page, `batch ${first}`)).toBeVisible();
  await button(page, 'Approve').click();
  await expect(dialog.getByLabel('Output')).toHaveValue('{"approved": true, "limit": null}');
  await button(dialog, 'Approve').click();
  await expect(dialog.getByRole('alert')).toContainText('field "limit"');
  await button(dialog, 'Close').click();
  await button(page, 'Reject').click();
  await page.getByLabel('Reason').fill(HOSTILE);
  await confirm(page, 'Reject');

  await link(page, 'Queues').click();
  await expect(rows(card(page, 'Dead letters'))).toHaveText(/Workflows.*2/);
  await ns.send('POST', `runs/${first}/retry`, { from: 'failed' });
  await link(page, 'Approvals').click();
  await expect(page.getByText('This was rejected before')).toContainText(`by file:admin: ${SHOWN}`);
  await expectAccessible(page);
  await button(page, 'Approve').click();
  await dialog.getByLabel('Output').fill('{"approved": true, "limit": 1}');
  await button(dialog, 'Approve').click();
  await expect(dialog.getByRole('alert')).toContainText('The step has your answer, and failed');
});

test('a failed undo is retried, and an earlier run leads to the newest retry @long', async ({ page, ns, open }) => {
  await ns.putWorkflow('order', {
    charge: { target: QUEUE, undo: { target: QUEUE, retry: NO_RETRY } },
    ship: { needs: ['charge'], target: QUEUE },
  });
  const first = await ns.trigger('order');
  await ns.work();
  await ns.work({ result: 'fail', error: 'no parcel' });
  await open(`runs/${first}`);
  let newest = first;
  for (const error of ['no refund', 'still no refund']) {
    await ns.work({ result: 'fail', error });
    await expect(page.getByText('1 undo failed in this run')).toBeVisible();
    await button(page, 'Retry undos').click();
    await expect(rows(page.getByRole('dialog'))).toContainText(/charge\s*Undo/);
    await confirm(page, 'Retry undos');
    newest = (await ns.run(newest)).retried_as ?? '';
    await expect(page.getByRole('heading', { name: `Run ${newest}` })).toBeVisible();
  }
  expect((await ns.run(await ns.work())).workflow).toMatchObject({ run: newest, step: 'charge', undo: true });

  await open(`runs/${first}`);
  await expect(link(card(page, 'Summary'), (await ns.run(first)).retried_as ?? '')).toBeVisible();
  await expect(card(page, 'Step ship')).toBeVisible();
  await expect(page.getByRole('button', { name: /^Retry/ })).toHaveCount(0);
  await link(page, 'Open newest retry').click();
  await expect(page.getByRole('heading', { name: `Run ${newest}` })).toBeVisible();
});

test('a retry that keeps no results runs every step again, and a step shows its rounds @long', async ({
  page,
  ns,
  open,
}) => {
  await ns.putWorkflow('export', {
    poll: { target: QUEUE, repeat: { until: 'output', every: '1s', max: 5 } },
    load: { needs: ['poll'], target: QUEUE },
  });
  const id = await ns.trigger('export');
  for (const output of [false, true]) await ns.work({ output });
  await ns.work({ result: 'fail', error: 'no disk' });
  await open(`runs/${id}?step=poll`);
  await expect(card(page, 'Step poll')).toContainText(/Rounds\s*2/);
  await button(page, 'Retry').click();
  await page.getByLabel('Keep the results').uncheck();
  await confirm(page, 'Retry');
  expect((await ns.run(await ns.work({ output: true }))).workflow?.step).toBe('poll');
});

test('any step of a workflow of 2,000 can be found @long', async ({ page, ns, open }) => {
  const needs = (index: number): string[] =>
    index < 20 ? [] : [`s${index - 20}`, `s${index - (index % 20) - 20 + ((index + 1) % 20)}`];
  await ns.putWorkflow(
    'large',
    Object.fromEntries(
      Array.from({ length: 2000 }, (_, index) => [`s${index}`, { target: QUEUE, needs: needs(index) }]),
    ),
  );
  const id = await ns.trigger('large');
  await open(`runs/${id}`);
  await expect(card(page, 'Steps')).toContainText('of 2,000 steps');
  await link(page, 'Gantt').click();
  await page.getByLabel('Search steps').fill('s1999');
  await page.getByRole('button', { name: /^s1999/ }).click();
  await link(page, 'Graph').click();
  await expect(page.getByRole('button', { name: /^s1999/, pressed: true })).toBeInViewport();
  await expect(link(card(page, 'Step s1999'), 's1979')).toBeVisible();
  await button(page, 'Cancel run').click();
  await confirm(page, 'Cancel run');
  await expect(button(page, 'Retry')).toBeVisible();
});

test('a queue and a worker are paused and resumed, and the worker is drained', async ({ page, ns, open }) => {
  await ns.put('job');
  await ns.send('PUT', 'queues/jobs', { concurrency: 3 });
  await ns.fail('job', 'no');
  await ns.trigger('job');
  await open('queues');
  await expect(rows(card(page, 'Queues'))).toHaveText(/jobs\s*1\s*0\s*[\d.]+m?s/);
  const order = async (): Promise<unknown> =>
    (await ns.send<Schemas['Page_WorkerView']>('GET', 'workers')).items[0]?.order;
  await button(page, 'Pause').click();
  await expect.poll(order).toBe('pause');
  await button(page, 'Resume').click();
  await expect(button(page, 'Pause')).toBeVisible();
  await button(page, 'Drain').click();
  await confirm(page, 'Drain');
  expect(await order()).toBe('drain');

  await link(page, 'jobs').click();
  await button(page, 'Pause queue').click();
  await expect.poll(() => ns.send('GET', 'queues/jobs')).toMatchObject({ paused: true, concurrency: 3 });
  await button(page, 'Resume queue').click();
  await expect.poll(() => ns.send('GET', 'queues/jobs')).toMatchObject({ paused: false, concurrency: 3 });
});

test('dead letters are purged and replayed in bulk', async ({ page, ns, open }) => {
  await ns.put('job');
  const purged = await ns.fail('job', 'a');
  const replayed = [await ns.fail('job', 'b'), await ns.fail('job', 'c')];
  await open('queues/jobs?tab=dead_letters');
  await page.getByLabel(`Select ${purged}`).check();
  await button(page, 'Purge 1 selected').click();
  await confirm(page, 'Purge');
  await button(page, 'Replay all').click();
  await expect(page.getByRole('dialog', { name: 'Replay 2 dead letters?' })).toBeVisible();
  await confirm(page, 'Replay');
  await expect(page.getByText('No dead letters')).toBeVisible();
  const { items } = await ns.send<Schemas['Page_RunView']>('GET', 'queues/jobs/runs');
  expect(items.map(({ retry_of }) => retry_of).sort()).toEqual(replayed.sort());
});
