import type { Schemas } from './support/cluster';
import { button, card, confirm, expect, expectAccessible, link, replaceText, rows, test } from './support/fixtures';

test('the overview shows a failure as it happens, and its counts lead to their lists', async ({ page, ns, open }) => {
  await ns.put('healthy', { schedules: [{ every: '1h' }] });
  await ns.put('broken');
  await open();
  await expect(page.getByText('Nothing is failing, late or stuck.')).toBeVisible();
  await expect(card(page, 'Due in the next 6h')).toContainText('healthy');
  const run = await ns.fail('broken', 'disk full');
  await expect(card(page, 'Needs attention')).toContainText('1 failure in a row: disk full');
  await link(page, /^Failed runs 1 /).click();
  await expect(rows(card(page, 'Runs'))).toHaveText([new RegExp(run)]);
  await page.goBack();
  await link(page, /^Failing tasks 1 /).click();
  await expect(rows(card(page, 'Tasks'))).toHaveText([/broken/]);
});

test('a search by keyboard is part of the URL @long', async ({ page, ns, open }) => {
  await ns.put('daily-report', { schedules: [{ cron: '30 2 * * mon-fri', time_zone: 'Europe/Berlin' }] });
  await ns.put('report-weekly');
  await ns.put('cleanup');
  await open('tasks');
  await expect(rows(card(page, 'Tasks'))).toHaveCount(3);
  await page.keyboard.press('/');
  await page.keyboard.type('REP');
  const matches = [/daily-report.*at 02:30 on Monday to Friday \(Europe\/Berlin\)/, /report-weekly/];
  await expect(rows(card(page, 'Tasks'))).toHaveText(matches);
  await page.reload();
  await expect(rows(card(page, 'Tasks'))).toHaveText(matches);
  await link(page, 'daily-report').press('Enter');
  await expect(page).toHaveTitle('daily-report · Campanile');
});

test("the list shows a task's target, and only the labels that people gave it", async ({ page, ns, open }) => {
  const labels = { crontab: 'web-1', 'crontab-line': '1f-2e', 'crontab-queue': 'web-1', team: 'shop' };
  await ns.put('index.php-22c39921', { labels, target: { queue: { name: 'web-1' } } });
  await open('tasks');
  const row = rows(card(page, 'Tasks'));
  await expect(row.getByRole('link')).toHaveText(['index.php-22c39921', 'team=shop']);
  await expect(row.getByRole('cell').first()).toHaveText(/team=shop\s*Queue web-1$/);
  await link(page, 'index.php-22c39921').click();
  await expect(link(page, 'crontab=web-1')).toBeVisible();
});

test('actions apply to all matches, after a preview', async ({ page, ns, open }) => {
  const names = Array.from({ length: 60 }, (_, index) => `task-${index}`);
  await Promise.all(names.map((name) => ns.put(name, { labels: { team: 'a' }, schedules: [{ every: '7d' }] })));
  await ns.put('other', { schedules: [{ every: '7d' }] });
  const count = async (path: string): Promise<number> =>
    (await ns.send<{ items: unknown[] }>('GET', path)).items.length;
  await open('tasks?labels=team%3Da');
  await expect(rows(card(page, 'Tasks'))).toHaveCount(50);
  await button(page, 'Show more').click();
  await expect(rows(card(page, 'Tasks'))).toHaveCount(60);
  for (const [action, path, before, after] of [
    ['Pause', 'tasks?state=paused', 0, 60],
    ['Resume', 'tasks?state=paused', 60, 0],
    ['Trigger', 'runs', 0, 60],
    ['Delete', 'tasks', 61, 1],
  ] as const) {
    await button(page, action).click();
    await expect(page.getByRole('dialog', { name: `${action} 60 tasks?` })).toContainText('task-59');
    expect(await count(path)).toBe(before);
    await confirm(page, action);
    expect(await count(path)).toBe(after);
  }
  await expect(page.getByText('No task matches')).toBeVisible();
});

test('the editor validates, previews and saves, and a rollback undoes it', async ({ page, ns, open }) => {
  await open('new-task');
  await page.getByLabel('Name', { exact: true }).fill('report');
  await button(page, 'Create').click();
  await link(page, 'Definition').click();
  const editor = page.getByLabel('Definition as YAML or JSON');
  await expect(editor).toContainText(/0 9 \* \* mon-fri/);
  const original = await editor.innerText();
  for (const [text, error] of [
    [original.replace('0 9 ', '0 25 '), 'schedules[0].cron'],
    ['target: [', 'line 1'],
  ] as const) {
    await replaceText(editor, text);
    await expect(card(page, 'Next occurrences')).toContainText(error);
    await expect(button(page, 'Save')).toBeDisabled();
  }
  await replaceText(editor, original.replace('0 9 ', '45 17 '));
  await expect(card(page, 'Next occurrences')).toContainText('17:45:00');
  expect((await ns.task('report')).version).toBe(1);
  await button(page, 'Save').click();
  await expect(page.getByRole('status')).toContainText('Saved version 2.');

  await link(page, 'Versions').click();
  await expect(card(page, 'Changes from version 1 to 2').locator('del, ins')).toHaveText([
    '− "0 9 * * mon-fri"',
    '+ "45 17 * * mon-fri"',
  ]);
  await link(page, 'Version 1').click();
  await button(page, 'Roll back to version 1').click();
  await expectAccessible(page);
  await confirm(page, 'Roll back');
  expect(await ns.task('report')).toMatchObject({ version: 3, schedules: [{ cron: '0 9 * * mon-fri' }] });
});

test('the editor does not overwrite a change that it has not shown', async ({ page, ns, open }) => {
  await ns.put('report', { payload: 'first' });
  await open('tasks/report?tab=definition');
  const editor = page.getByLabel('Definition as YAML or JSON');
  await expect(editor).toContainText(/first/);
  await replaceText(editor, (await editor.innerText()).replace('first', 'mine'));
  await ns.put('report', { payload: 'theirs' });
  await expect(page.getByText('Version 2 was written meanwhile.')).toBeVisible();
  await button(page, 'Save').click();
  await expect(page.getByRole('status')).toContainText('version');
  expect((await ns.task('report')).payload).toBe('theirs');
  await button(page, 'Discard').click();
  await expect(editor).toContainText(/theirs/);
});

test('large numbers keep their digits in the editor and in a trigger', async ({ page, ns, open }) => {
  await ns.send(
    'PUT',
    'tasks/order',
    '{"target": {"queue": {"name": "jobs"}}, "payload": {"id": 9007199254740993, "size": "s"}}',
  );
  await open('tasks/order?tab=definition');
  const editor = page.getByLabel('Definition as YAML or JSON');
  await expect(editor).toContainText(/9007199254740993/);
  await replaceText(editor, (await editor.innerText()).replace('size: s', 'size: m'));
  await button(page, 'Save').click();
  await expect(card(page, 'Summary')).toContainText('2, written');

  await button(page, 'Trigger').click();
  const payload = page.getByLabel('Payload');
  const text = await payload.inputValue();
  await payload.fill('{');
  await button(page.getByRole('dialog'), 'Trigger').click();
  await expect(page.getByRole('dialog')).toContainText('The payload is not JSON');
  await payload.fill(text.replace('"m"', '"xl"'));
  await confirm(page, 'Trigger');
  await expect(card(page, 'Input')).toContainText(/"id": 9007199254740993,\s+"size": "xl"/);
  expect((await ns.task('order')).payload).toMatchObject({ size: 'm' });
});

test('the timeline says why occurrences did not fire @long', async ({ page, ns, open }) => {
  await ns.put('ticks', { schedules: [{ every: '1s' }], overlap: 'skip' });
  await open('tasks/ticks');
  await expect(card(page, 'Occurrences')).toContainText('An earlier run had not ended.');
  await ns.work();
  await expect(card(page, 'Durations').locator('canvas')).toBeVisible();
  await button(page, 'Pause').click();
  await expect(page.getByText(/Paused by file:admin/)).toBeVisible();
  await expect(rows(card(page, 'Occurrences')).first()).toContainText('The task was paused.');
  await button(page, 'Resume').click();
  await expect(rows(card(page, 'Occurrences')).first()).toContainText('Upcoming');
  await button(page, 'Delete').click();
  await confirm(page, 'Delete');
  await expect(page.getByText('No tasks yet')).toBeVisible();
});

test('a backfill is previewed in local time, started and cancelled', async ({ page, ns, open }) => {
  await ns.put('daily', { schedules: [{ cron: '0 0 * * *' }] });
  await open('tasks/daily?tab=backfills');
  await button(page, 'New backfill').click();
  await page.getByLabel('From (local time)').fill('2024-03-01T09:00');
  await page.getByLabel('To (local time)').fill('2024-03-05T08:59');
  await page.getByLabel('Rate').fill('1/h');
  await expect(page.getByRole('dialog')).toContainText(
    '4 occurrences would run, from 2024-03-01 09:00:00 to 2024-03-04 09:00:00',
  );
  await confirm(page, 'Start');
  await expect(rows(card(page, 'Backfills'))).toContainText('1 of 4');
  await button(page, 'Cancel').click();
  await expect(rows(card(page, 'Backfills'))).toContainText('Cancelled');
  const { items } = await ns.send<Schemas['Page_RunView']>('GET', 'runs');
  expect(items.map(({ scheduled_at }) => Date.parse(scheduled_at))).toEqual([Date.UTC(2024, 2, 1)]);
});
