import { formatLabel, labelError, parseLabels } from '../src/format/labels';
import { delayNext, loseNext, recordWrites, REFUSAL, refuseNext } from './support/answers';
import type { Schemas } from './support/cluster';
import { button, card, confirm, expect, expectAccessible, link, rows, test } from './support/fixtures';

test('a filter that is not understood offers no action', async ({ page, ns, open }) => {
  for (const text of ['billing', 'team:billing', 'billing a=b', 'a=b, c', '=b', 'a!=b', 'a = b', 'a="b', 'a=1 a=2']) {
    expect(labelError(text), text).toBeDefined();
  }
  expect(parseLabels(`a=b=c,d= ${formatLabel('e f', 'g, "h"')}`)).toEqual({ a: 'b=c', d: '', 'e f': 'g, "h"' });

  await ns.put('invoices', { labels: { team: 'back office' } });
  await ns.put('other');
  const actions = page.getByRole('group', { name: 'All matches' });
  await open('tasks');
  await link(page, 'team=back office').click();
  await expect(rows(card(page, 'Tasks'))).toHaveCount(1);
  await expect(actions).toBeVisible();
  await page.getByLabel('Labels').fill('team:billing');
  await expect(page.getByRole('search')).toContainText('team:billing is not a label');
  await expect(actions).toBeHidden();
  await page.getByLabel('Labels').fill(',');
  await expect(rows(card(page, 'Tasks'))).toHaveCount(2);
  await expect(actions).toBeHidden();
  await open('tasks?show=broken');
  await expect(card(page, 'Tasks')).toContainText('The filters are not valid');
  await expect(actions).toBeHidden();
});

test('actions on all matches report what the node answers for each', async ({ page, ns, open }) => {
  await ns.put('job-free');
  await ns.put('job-taken', { dedup: { key: 'one', ttl: '1h' }, on_success: 'job-free' });
  const holder = await ns.trigger('job-taken');
  await open('tasks?search=job');
  await button(page, 'Trigger').click();
  await confirm(page, 'Trigger');
  await expect(page.getByRole('status')).toContainText('Triggered 1 task of 2.');
  await expect(page.getByRole('status')).toContainText(`job-taken: no run started, because ${holder}`);

  await refuseNext(page, `/${(await ns.task('job-taken')).id}/pause`);
  await button(page, 'Pause').click();
  await button(page.getByRole('dialog'), 'Pause').click();
  await expect(page.getByRole('dialog')).toContainText(`job-taken ${REFUSAL}`);
  await expect(page.getByRole('status')).toContainText(/job-free: .*job-taken/);
  await confirm(page, 'Pause');
  expect((await ns.task('job-taken')).state).toBe('paused');
});

test('a dialog changes only what it has shown', async ({ page, ns, open, cluster }) => {
  const dialog = page.getByRole('dialog');
  for (const name of ['old-kept', 'old-edited', 'old-replaced']) await ns.put(name, { overlap: 'cancel_other' });
  await open('tasks?search=old');
  await button(page, 'Trigger').click();
  await expect(dialog).toContainText("old-kept: a new run cancels the task's unfinished runs");
  await button(dialog, 'Close').click();

  await button(page, 'Delete').click();
  await expect(dialog).toContainText('Delete 3 tasks?');
  await ns.put('old-edited', { payload: 2 });
  await ns.send('DELETE', 'tasks/old-replaced');
  await ns.put('old-replaced');
  await button(dialog, 'Delete').click();
  await expect(dialog).toContainText('Deleted 1 task of 3.');
  const { items } = await ns.send<{ items: Schemas['TaskView'][] }>('GET', 'tasks');
  expect(items.map(({ name }) => name).sort()).toEqual(['old-edited', 'old-replaced']);

  await open('access');
  await button(rows(card(page, 'Namespaces and quotas')).filter({ hasText: ns.name }), 'Edit quotas').click();
  await dialog.getByLabel('Tasks').fill('6');
  await cluster.send('PUT', `namespaces/${ns.name}`, { quota: { live_runs: 7 } });
  await confirm(page, 'Save');
  const { quota } = await cluster.send<Schemas['NamespaceView']>('GET', `namespaces/${ns.name}`);
  expect(quota).toMatchObject({ tasks: 6, live_runs: 7 });
});

test('a pause is one action, named rightly, also on another page', async ({ page, ns, open }) => {
  await ns.put('report', { schedules: [{ every: '1h' }] });
  const resumes = recordWrites(page, '/resume');
  await open('tasks/report');
  await refuseNext(page, '/pause');
  await button(page, 'Pause').click();
  await expect(page.getByRole('status')).toContainText(REFUSAL);
  await button(page, 'Pause').dblclick({ delay: 100 });
  await expect(card(page, 'Occurrences')).toContainText(/The task is paused.*complete until\s+2/s);
  await expect(card(page, 'Occurrences')).not.toContainText('add a schedule');
  expect(resumes).toEqual([]);

  await refuseNext(page, '/resume');
  await button(page, 'Resume').click();
  await expect(page.getByRole('status')).toContainText(REFUSAL);
  await button(page, 'Resume').click();
  const answer = await delayNext(page, '/pause');
  await button(page, 'Pause').click();
  await link(page.getByRole('navigation', { name: 'Main' }), 'Queues').click();
  await expect(page.getByRole('status')).not.toContainText('Paused');
  answer();
  await expect(page.getByRole('status')).toContainText('Paused report.');
});

test('a trigger takes a time, labels and a priority, and a second try starts nothing', async ({ page, ns, open }) => {
  await ns.put('remind', { payload: { shown: true } });
  const dialog = page.getByRole('dialog');
  await open('tasks/remind');
  await button(page, 'Trigger').click();
  await ns.put('remind', { payload: { shown: false } });
  await dialog.getByLabel('Start').selectOption('After a delay');
  await dialog.getByRole('textbox', { name: 'Delay' }).fill('soon');
  await dialog.getByLabel('Labels').fill('order=17');
  await dialog.getByLabel('Priority').fill('9');
  await button(dialog, 'Trigger').click();
  await expect(dialog.getByRole('alert')).toContainText('soon');
  await dialog.getByLabel('Start').selectOption('At a time');
  const day = new Date(Date.now() + 3 * 86_400_000).toISOString().slice(0, 10);
  await dialog.getByLabel('At (local time)').fill(`${day}T09:00`);
  await loseNext(page, '/trigger');
  await button(dialog, 'Trigger').click();
  await expect(dialog).toContainText('The outcome is unknown');
  await confirm(page, 'Trigger');
  const { items } = await ns.send<Schemas['Page_RunView']>('GET', 'runs?delayed=true');
  expect(items).toHaveLength(1);
  const run = await ns.run(items[0]?.id ?? '');
  expect(run).toMatchObject({ payload: { shown: true }, labels: { order: '17' }, priority: 9 });
  expect(run.due_at).toContain(`${day}T00:00:00`);

  await open('tasks/remind');
  await button(page, 'Delete').click();
  await expect(dialog).toContainText('delayed');
  await button(dialog, 'Delete').click();
  await expect(dialog.getByRole('alert')).toBeVisible();
  await dialog.getByLabel('Cancel its unfinished runs').check();
  await confirm(page, 'Delete');
  await expect(page.getByText('No tasks yet')).toBeVisible();
});

test('a rollback names hidden values and a time that has passed, and restores only what it showed', async ({
  page,
  ns,
  open,
}) => {
  const put = (schedule: object, key: string): Promise<void> =>
    ns.put('hook', {
      schedules: [schedule],
      target: { http: { url: `${ns.cluster.url()}/healthz`, headers: { Authorization: key } } },
    });
  await put({ cron: '0 1 1 1 *' }, 'old');
  await ns.send('POST', 'tasks/hook/pause');
  let at = 0;
  // The time must be replaced before it comes.
  for (let margin = 1000; Date.now() >= at; margin *= 2) {
    at = Date.now() + margin;
    await put({ at: new Date(at).toISOString() }, 'old');
    await put({ cron: '0 2 1 1 *' }, 'new');
  }
  const { version } = await ns.task('hook');
  await ns.send('POST', 'tasks/hook/resume');
  await expect.poll(Date.now).toBeGreaterThan(at);
  const dialog = page.getByRole('dialog');
  await open(`tasks/hook?tab=versions&version=${version - 1}`);
  await button(page, `Roll back to version ${version - 1}`).click();
  await expect(dialog).toContainText('is in the past: the task fires at once');
  await button(dialog, 'Close').click();

  await link(page, 'Version 1').click();
  await button(page, 'Roll back to version 1').click();
  await expect(dialog).toContainText('target.http.headers.Authorization is hidden');
  await put({ cron: '0 3 1 1 *' }, 'new');
  await button(dialog, 'Roll back').click();
  await expect(dialog.getByRole('alert')).toContainText('version');
  expect((await ns.task('hook')).version).toBe(version + 1);
});

test('a resume that would fire at once says so, and can skip the occurrence', async ({ page, ns, open }) => {
  await ns.put('once', { schedules: [{ at: '2090-01-01T00:00:00Z' }] });
  await ns.send('POST', 'tasks/once/pause');
  await ns.put('once', { schedules: [{ delay: '1s' }] });
  await expect.poll(async () => Date.parse((await ns.task('once')).next?.due_at ?? '') < Date.now()).toBe(true);
  const dialog = page.getByRole('dialog');
  await open('tasks?show=paused');
  await button(page, 'Resume').click();
  await expect(dialog).toContainText(/once: .*at once/);
  await open('tasks/once');
  await button(page, 'Resume').click();
  await expect(dialog).toContainText('at once');
  await dialog.getByLabel('Skip the overdue occurrence').check();
  await confirm(page, 'Resume');
  expect(await ns.task('once')).toMatchObject({ state: 'finished', tally: { fired: 0, paused: 1 } });
});

test('skipped occurrences are run from their row, or by their times @long', async ({ page, ns, open }) => {
  await page.setViewportSize({ width: 390, height: 800 });
  await ns.put('ticks', { schedules: [{ every: '1s' }] });
  await ns.send('POST', 'tasks/ticks/pause');
  await expect.poll(async () => (await ns.task('ticks')).tally.paused).toBeGreaterThan(1);
  await ns.send('POST', 'tasks/ticks/resume');
  const { items } = await ns.send<Schemas['LedgerView']>('GET', 'tasks/ticks/ledger');
  const { count, scheduled_at, last } = items.find(({ kind }) => kind === 'paused') as Schemas['LedgerLineView'];
  const dialog = page.getByRole('dialog');
  const proposal = new RegExp(`\\b${count} occurrences would run`);

  await open('tasks/ticks?tab=backfills');
  await button(page, 'New backfill').click();
  await expect(dialog.getByText(proposal)).toBeVisible();
  for (const [label, at] of [
    ['To (local time)', last],
    ['From (local time)', scheduled_at],
  ] as const) {
    const local = new Date(Date.parse(at) + 9 * 3_600_000).toISOString().replace(/(:00)?\..*/, '');
    await dialog.getByLabel(label).fill(local);
  }
  await expect(button(dialog, 'Start')).toBeEnabled();
  await expect(dialog.getByText(proposal)).toBeVisible();

  await ns.send('POST', 'tasks/ticks/pause');
  await open('tasks/ticks?rows=1000');
  await button(page, 'Run these').last().click();
  await expect(dialog.getByText(proposal)).toBeVisible();
  await expectAccessible(page);
  await dialog.getByLabel('Rate').fill('1/h');
  await refuseNext(page, '/backfills');
  await button(dialog, 'Start').click();
  await expect(dialog).toContainText(REFUSAL);
  await confirm(page, 'Start');
  await link(page, 'Backfills').click();
  await expect(card(page, 'Backfills')).toContainText(`1 of ${count}`);
  await refuseNext(page, '/cancel');
  await button(page, 'Cancel').click();
  await expect(page.getByRole('status')).toContainText(REFUSAL);
});

test('a task shows its description, end, jitter and open breaker', async ({ page, ns, open }) => {
  await ns.put('deliver', {
    description: 'Sends <b>parcels</b>',
    schedules: [{ cron: '0 0 1 1 *' }],
    end_at: '2090-01-01T00:00:00Z',
    jitter: '5m',
    breaker: { after: 1, probe: '1h', key: 'carrier' },
  });
  await ns.fail('deliver', 'the carrier is down');
  await ns.trigger('deliver');
  await open('tasks/deliver');
  const summary = card(page, 'Summary');
  await expect(summary).toContainText(/Sends <b>parcels<\/b>.*Jitter\s*up to 5m.*Opens after 1 failure in a row/s);
  await expect(summary.locator('time[datetime^="2090-01-01"]')).toBeVisible();
  await expect(page.getByRole('main')).toContainText('The breaker of key "carrier" is open');
  await expectAccessible(page);
});
