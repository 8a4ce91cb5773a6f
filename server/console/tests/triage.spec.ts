// What a person uses when work has failed: retries, filters, actions on many runs, dead letters, logs and findings.
import { readFileSync } from 'node:fs';

import type { Page } from '@playwright/test';

import type { Schemas } from './support/cluster';
import { button, card, confirm, expect, expectAccessible, link, rows, test } from './support/fixtures';
import { HOSTILE, SHOWN } from './support/hostile';
import { QUEUE, type Namespace } from './support/namespace';

/** Checks that hostile text has stayed text, and that the page is accessible. */
async function expectSound(page: Page): Promise<void> {
  await expect(page.locator('main script, main img, main b')).toHaveCount(0);
  expect(await page.getByRole('main').textContent()).not.toContain('\u202e');
  await expectAccessible(page);
}

async function submit(ns: Namespace, task: string, job: object): Promise<string> {
  return (await ns.send<Schemas['Triggered']>('POST', `tasks/${task}/trigger`, job)).run;
}

async function retry(ns: Namespace, id: string): Promise<string> {
  return (await ns.send<Schemas['Triggered']>('POST', `runs/${id}/retry`, {})).run;
}

async function find(ns: Namespace, query: string): Promise<Schemas['RunView'][]> {
  return (await ns.send<Schemas['Page_RunView']>('GET', `runs?${query}`)).items;
}

test('a retried run names its retry, shows its chain, and asks before another', async ({ page, ns, open }) => {
  await ns.put('job');
  const first = await ns.fail('job', HOSTILE);
  await open(`runs/${first}`);
  await button(page, 'Retry').click();
  // Someone else is faster, and their retry fails. The node would accept another.
  const second = await retry(ns, first);
  await ns.work({ result: 'fail', error: 'still no disk' });
  const dialog = page.getByRole('dialog');
  await expect(dialog).toContainText(`already been retried as ${second}`);
  await expect(button(dialog, 'Retry')).toBeDisabled();
  await button(dialog, 'Close').click();

  const third = await retry(ns, second);
  await ns.work();
  await open(`runs/${first}`, { role: 'viewer' });
  await expect(page.getByRole('main')).toContainText(
    `Retried as ${second}. The newest retry, ${third}, has succeeded.`,
  );
  await expect(rows(card(page, 'Retries'))).toContainText([SHOWN, 'still no disk', 'Succeeded']);
  await expect(rows(card(page, 'Retries')).first()).toContainText(/Failed\s*Retried/);
  await expect(page.getByRole('button', { name: /^Retry/ })).toHaveCount(0);
  await expectSound(page);
  await link(card(page, 'Retries'), third).click();
  await expect(rows(card(page, 'Retries')).locator('a.mono')).toHaveText([first, second, third]);
  await link(page.getByRole('navigation', { name: 'Breadcrumb' }), 'job').click();
  await expect(rows(card(page, 'Occurrences'))).toContainText([`still no disk Retried as ${third}`, SHOWN]);
  await expectSound(page);

  await open(`runs/${first}`);
  await button(page, 'Retry again').click();
  await expect(button(dialog, 'Retry')).toBeDisabled();
  await expectSound(page);
  await page.getByLabel('Run it again all the same').check();
  await confirm(page, 'Retry');
  expect(await find(ns, 'state=pending')).toMatchObject([{ retry_of: first }]);
});

test('runs are counted and filtered, and delayed jobs are rescheduled and cancelled', async ({ page, ns, open }) => {
  await ns.put('remind');
  await ns.put('other');
  await ns.fail('other', HOSTILE);
  const day = new Date(Date.now() + 30 * 86_400_000).toISOString().slice(0, 10);
  const job = { at: `${day}T03:02:01Z`, labels: { order: '<b>1</b>' } };
  const moved = await submit(ns, 'remind', job);
  const cancelled = await submit(ns, 'remind', job);
  await submit(ns, 'remind', { delay: '1h', labels: { order: '2' } });
  await ns.trigger('remind');
  const states = page.getByRole('group', { name: 'States' });

  await open('runs', { role: 'viewer' });
  await page.getByLabel('Times').selectOption('UTC');
  await expect(states).toContainText(/Delayed 3\s*Pending 1.*Failed 1/);
  await expectSound(page);
  await page.getByLabel('Task', { exact: true }).fill('remind');
  await expect(states).toContainText('Failed 0');
  await link(page, 'order=<b>1</b>').first().click();
  await expect(rows(card(page, 'Runs'))).toContainText([`Due ${day} 03:02:01 UTC`, moved]);
  await expect(page.getByRole('button', { name: /all matches/ })).toHaveCount(0);
  await link(page, moved).click();
  await expect(card(page, 'Summary')).toContainText(`Due ${day}`);
  await expect(button(page, 'Reschedule')).toHaveCount(0);
  await expectSound(page);

  await open(`runs/${moved}`);
  await button(page, 'Reschedule').click();
  await page.getByLabel('Due (UTC)').fill('2020-01-01T00:00');
  await confirm(page, 'Reschedule');
  await expect.poll(async () => (await ns.run(moved)).delayed).toBeFalsy();

  await open('runs?state=delayed');
  await expect(button(page, 'Cancel all matches')).toBeVisible();
  await expect(button(page, 'Retry all matches')).toHaveCount(0);
  await page.getByLabel('Run labels').fill('8812');
  await expect(page.getByText('8812 is not a label')).toBeVisible();
  await expect(button(page, 'Cancel all matches')).toHaveCount(0);
  await page.getByLabel('Run labels').fill('order=<b>1</b>');
  await expect(rows(card(page, 'Runs'))).toHaveCount(1);
  await button(page, 'Cancel all matches').click();
  await expect(page.getByRole('list', { name: 'Matches' })).toHaveText(cancelled);
  await submit(ns, 'remind', job);
  await confirm(page, 'Cancel runs');
  expect(await find(ns, 'state=cancelled')).toMatchObject([{ id: cancelled }]);
});

test.describe('where the clocks change', () => {
  test.use({ timezoneId: 'Europe/Berlin' });

  test('a time that is not touched stays, and one that is skipped is refused @long', async ({ page, ns, open }) => {
    await ns.put('remind');
    const days = Array.from({ length: 365 }, (_, day) => new Date(Date.now() + (day + 1) * 86_400_000));
    const lastSunday = (month: number): string | undefined =>
      days
        .find((day) => day.getUTCMonth() === month && day.getUTCDate() > 24 && !day.getUTCDay())
        ?.toISOString()
        .slice(0, 10);
    // On the last Sunday of October, this is the second half past two.
    const at = `${lastSunday(9)}T01:30:00.000Z`;
    const id = await submit(ns, 'remind', { at });
    await open(`runs/${id}`);
    await button(page, 'Reschedule').click();
    await confirm(page, 'Reschedule');
    expect((await ns.run(id)).due_at).toBe(at);
    await button(page, 'Reschedule').click();
    await page.getByLabel('Due').fill(`${lastSunday(2)}T02:30`);
    await button(page.getByRole('dialog'), 'Reschedule').click();
    await expect(page.getByRole('dialog')).toContainText('The clocks skip this time');
  });
});

test('a retry of all matches takes only those previewed, and names those refused @long', async ({ page, ns, open }) => {
  const labels = { team: 'web' };
  await ns.put('job', { labels });
  await ns.put('alone', { labels, overlap: 'cancel_other' });
  await ns.put('unlabelled');
  const workflow = { steps: { only: { target: QUEUE, retry: { max_attempts: 1 } } } };
  await ns.send('PUT', 'tasks/flow', { labels, target: { workflow } });
  const failed: string[] = [];
  for (const task of ['job', 'job', 'job', 'alone', 'alone', 'unlabelled']) failed.push(await ns.fail(task, HOSTILE));
  const [a, taken = '', b, alone, blocked] = failed;
  const flow = await ns.trigger('flow');
  await ns.work({ result: 'fail', error: 'no parcel' });
  await expect.poll(async () => (await ns.run(flow)).state).toBe('failed');

  await open('runs?labels=team%3Dweb&since=1h');
  await expect(rows(card(page, 'Runs')).first()).toContainText('no parcel');
  await button(page, 'Retry all matches').click();
  const dialog = page.getByRole('dialog');
  await expect(dialog).toContainText('Retry 6 runs?');
  await expectSound(page);
  await ns.fail('job', 'after the preview');
  const other = await retry(ns, taken);
  await button(dialog, 'Retry').click();
  await expect(dialog.getByRole('alert')).toContainText('Retried 4 runs of 6.');
  await expect(dialog.getByRole('listitem')).toHaveText([
    `${taken} It has been retried meanwhile, as ${other}.`,
    `${blocked} Its task's overlap policy would cancel another run.`,
  ]);
  await expectSound(page);
  const started = await find(ns, 'state=pending,running,cancelled');
  expect(started.map(({ retry_of }) => retry_of).reverse()).toEqual([taken, a, b, alone, flow]);
});

test('dead letters are grouped and filtered, and a count of a part says so @long', async ({
  page,
  cluster,
  ns,
  open,
}) => {
  await ns.put('mail');
  await ns.put('print');
  const hostile = await ns.fail('print', HOSTILE);
  const batch = await fetch(`${cluster.url()}/v1/namespaces/${ns.name}/tasks/mail/trigger:batch`, {
    method: 'POST',
    headers: { Authorization: `Bearer ${cluster.tokens.admin}` },
    body: '{}\n'.repeat(1000),
  });
  expect((await batch.text()).match(/"status":202/g)).toHaveLength(1000);
  for (let left = 1000; left > 0;) {
    const claim = { worker: 'w', queues: ['jobs'], max: 100, wait: '30s' };
    const { runs } = await ns.send<Schemas['Claimed']>('POST', 'claims', claim);
    expect(runs).not.toHaveLength(0);
    const failures = runs.map(({ run, token }) => ({ run, token, result: 'fail', error: `status 503 for ${run}` }));
    await ns.send('POST', 'completions', { worker: 'w', runs: failures });
    left -= runs.length;
  }
  const last = await ns.fail('mail', 'status 404 for r12345');

  await open('runs', { role: 'viewer' });
  await expect(button(page, 'Failed 100+')).toBeVisible();
  await expect(page.getByText('covers only a part')).toContainText('1,002 failed');
  await expectSound(page);
  await link(page, 'Overview').click();
  await link(page, '1,002 dead letters').click();
  await expect(rows(card(page, 'Dead letters'))).toHaveText([/jobs\s*100\+/, /Show/]);
  await expectSound(page);
  await link(page, '100+').click();
  await expect(page.getByText('cover only the oldest 1,000')).toBeVisible();
  await expect(rows(card(page, 'Errors'))).toHaveText([/status 503 for …\s*999\+/, /gnp.exe\s*1\+/]);
  await expect(page.getByRole('button', { name: /^(Replay|Purge)/ })).toHaveCount(0);
  await expectSound(page);
  await link(page, 'Read up to 10,000').click();
  await expect(card(page, 'Dead letters')).toContainText('1,002 in all');
  await page.getByLabel('Task', { exact: true }).fill('print');
  await expect(rows(card(page, 'Dead letters'))).toContainText([hostile]);
  await expect(rows(card(page, 'Dead letters'))).toHaveCount(1);

  await open('queues/jobs?tab=dead_letters&search=status%20404');
  await expect(page.getByText('No match so far')).toBeVisible();
  await page.getByLabel('Search the errors').fill('STATUS');
  await link(page, 'Read up to 10,000').click();
  await link(page, 'status 404 for …').click();
  await expect(card(page, 'Dead letters')).toContainText('1 matching');
  await button(page, 'Replay all matches').click();
  await confirm(page, 'Replay');
  expect(await find(ns, 'state=pending')).toMatchObject([{ retry_of: last }]);

  await open('runs?state=failed&task=mail');
  await button(page, 'Retry all matches').click();
  const dialog = page.getByRole('dialog');
  await expect(dialog).toContainText('Retry 1,000 runs?');
  await button(dialog, 'Retry').click();
  await button(dialog, 'Close').click();
  await expect(page.getByText(/Stopped\. Retried \d+ runs? of 1,000\./)).toBeVisible();
});

test('a preview that was cut short says so, and so does its result @long', async ({ page, ns, open }) => {
  await ns.put('job');
  await ns.put('split', { shards: 2 });
  const ids = [await ns.fail('job', 'a'), await ns.fail('job', 'b')];
  const split = await ns.trigger('split');
  await ns.work();
  await ns.work({ result: 'fail' });
  await expect.poll(async () => (await ns.run(split)).state).toBe('failed');
  // Stands for a history too long to search: after the real page and a refused run, the list never ends.
  await page.route('**/runs:retry', async (route) => {
    const isFirst = !(route.request().postDataJSON() as Schemas['RunSelection']).page_token;
    const { runs } = (isFirst ? await (await route.fetch()).json() : { runs: [] }) as Schemas['SelectedRuns'];
    if (isFirst) runs.push({ run: 'r1', code: 'retry_refused', detail: 'its work is in doubt' });
    await route.fulfill({ json: { runs, next_page_token: 'more' } });
  });
  await open('runs?state=failed');
  await button(page, 'Retry all matches').click();
  const dialog = page.getByRole('dialog');
  await expect(dialog.getByRole('listitem')).toHaveText([...ids, split]);
  await expect(dialog).toContainText('The search was cut short');
  await expect(dialog).toContainText('r1: its work is in doubt');
  await expectSound(page);
  await confirm(page, 'Retry');
  await expect(page.getByText('Retried 3 runs. Left out 1 run. The search was cut short')).toBeVisible();
});

test('a log is searched and downloaded @long', async ({ page, ns, open }) => {
  await ns.put('job');
  await ns.trigger('job');
  const claim = { worker: 'w', queues: ['jobs'], max: 1, wait: '30s', lease: '60s' };
  const [{ run, token }] = (await ns.send<{ runs: [Schemas['ClaimedRun']] }>('POST', 'claims', claim)).runs;
  const send = (path: string, fields: object) =>
    ns.send('POST', path, { worker: 'w', runs: [{ run, token, ...fields }] });
  await send('heartbeats', {});
  const lines = [
    { number: 0, text: 'start\nan \x1b[31mAle' },
    { number: 1, text: 'rt(1) in two pieces\n' },
    { number: 5, text: `${HOSTILE}\n`, error: true },
  ];
  await send('logs', { lines });
  await send('completions', { result: 'fail', error: 'no', stack: HOSTILE });

  for (const role of ['admin', 'viewer'] as const) {
    await open(`runs/${run}`, { role });
    await page.getByLabel('Search the log').fill('alert(1');
    await expect(card(page, 'Log')).toContainText('Found in 2 of 4 lines.');
    await expect(page.getByRole('group', { name: 'Matching lines' })).toHaveText(`an Alert(1) in two pieces ${SHOWN}`);
    await expect(page.locator('mark')).toHaveText(['Alert(1', 'alert(1']);
    await expectSound(page);
    const [file] = await Promise.all([page.waitForEvent('download'), button(page, 'Download').click()]);
    expect(file.suggestedFilename()).toBe(`${run}-attempt-1.log`);
    expect(readFileSync(await file.path(), 'utf8')).toBe(
      `start\nan \x1b[31mAlert(1) in two pieces\n[output left out]\n${HOSTILE}\n`,
    );
    await page.getByLabel('Search the log').fill('.*');
    await expect(card(page, 'Log')).toContainText('Found in 0 of 4 lines.');
  }
});

test('findings lead to a calendar, whose year has the days on which the node fires @long', async ({
  page,
  ns,
  open,
}) => {
  await ns.send('PUT', 'calendars/shop', {
    time_zone: 'America/New_York',
    weekdays: ['Saturday-tue'],
    dates: ['2020-01-01', '02-29'],
    except_dates: ['12-25', '2031-12-28/2032-01-04'],
    windows: [{ from: '2032-07-01T04:00:00Z', until: '2032-07-03T04:00:00Z' }],
    titles: { '12-25': HOSTILE, '2031-12-28/2032-01-04': 'Stocktaking' },
  });
  const schedules = [{ cron: '0 12 * * *', time_zone: 'America/New_York', only_in: 'shop' }];
  await ns.put('open', { schedules, on_failure: 'missing' });
  const unless = { type: 'paid', key: 'event.data.id', match: 'event.data.missing.id' };
  await ns.put('remind', { triggers: [{ event: { type: 'placed' }, delay: '1h', unless }] });
  await ns.emit('placed', { id: 1 });
  await ns.emit('paid', {}, { id: HOSTILE });
  await expect.poll(async () => JSON.stringify(await ns.send('GET', 'findings'))).toContain('match_error');
  const query = 'count=366&after=2032-01-01T00:00:00Z';
  const { items } = await ns.send<{ items: { due_at: string }[] }>('GET', `tasks/open/preview?${query}`);
  const fired = items.map(({ due_at }) => due_at.slice(0, 10)).filter((date) => date.startsWith('2032'));
  expect(fired.length).toBeGreaterThan(200);

  for (const role of ['admin', 'viewer'] as const) {
    await open('', { role });
    await expect(card(page, 'Findings').getByRole('listitem')).toContainText([
      /Calendar shop.*2020-01-01/s,
      `Event ${SHOWN}`,
      /Task open.*missing/s,
    ]);
    await expectSound(page);
    await link(page, 'Calendar shop').click();
    await link(page.getByRole('navigation', { name: 'Breadcrumb' }), 'Calendars').click();
    await expect(rows(card(page, 'Calendars'))).toContainText('Saturday-tue');
    await expectSound(page);

    await open('calendars/shop?year=2031', { role });
    await link(page, '2032 ›').click();
    await expect(rows(card(page, 'Entries in 2032'))).toContainText(['Stocktaking', '2032-02-29', SHOWN, 'Window']);
    await expect(page.getByTitle(`2032-12-25: excepted, ${SHOWN}`)).toBeVisible();
    const days = page.locator('td[title*="in the calendar"], td[title*="has a window"]');
    expect(await days.evaluateAll((cells) => cells.map((cell) => cell.ariaLabel?.slice(0, 10)))).toEqual(fired);
    await expectSound(page);
    await page.setViewportSize({ width: 375, height: 700 });
  }
});
