// What every write does when its answer is a refusal, is slow or is lost.
import { delayNext, loseNext, recordWrites, REFUSAL, refuseNext } from './support/answers';
import type { Schemas } from './support/cluster';
import { button, card, confirm, expect, expectAccessible, link, rows, test } from './support/fixtures';
import { expectRefused } from './support/refusals';

test('refused changes of access and of the leader keep their dialogs', async ({ page, cluster, ns, open }) => {
  await cluster.send('POST', 'tokens', { name: ns.name, grants: [{ role: 'viewer' }] });
  await open('access');
  await button(page, 'New namespace').click();
  await page.getByLabel('Name', { exact: true }).fill(ns.name);
  await expectRefused(page, 'Create', 'exists');
  await button(rows(card(page, 'Namespaces and quotas')).filter({ hasText: ns.name }), 'Edit quotas').click();
  await page.getByLabel('Event window').fill('soon');
  await expectRefused(page, 'Save', 'event_window');

  await link(page, 'Tokens').click();
  await button(page, 'New token').click();
  await page.getByLabel('Name', { exact: true }).fill(ns.name);
  await expectRefused(page, 'Create', ns.name);
  await button(rows(card(page, 'Tokens')).filter({ hasText: ns.name }), 'Revoke').click();
  await cluster.send('DELETE', `tokens/${ns.name}`);
  await expectRefused(page, 'Revoke', ns.name);

  await link(page, 'Cluster').click();
  await button(page, 'Make leader').first().click();
  await refuseNext(page, '/leader');
  await expectRefused(page, 'Transfer leadership');

  await refuseNext(page, '/session');
  await button(page, 'Sign out').click();
  await expect(page.getByRole('status')).toContainText(REFUSAL);
  await expect(button(page, 'Sign out')).toBeVisible();
});

test('refused approvals and changes of rules keep their dialogs', async ({ page, ns, open }) => {
  await ns.putWorkflow('refund', { review: { signal: {} } });
  await ns.trigger('refund');
  await ns.send('PUT', 'alerts/late', { when: { missed: true } });
  await open('approvals');
  for (const [action, path] of Object.entries({ Approve: '/signal', Reject: '/reject' })) {
    await button(page, action).click();
    await page.getByLabel('(optional)').fill('as agreed');
    await refuseNext(page, path);
    await expectRefused(page, action);
  }

  await open('alerts/late');
  await button(page, 'Silence').click();
  await page.getByRole('dialog').getByLabel('For').fill('a while');
  await expectRefused(page, 'Silence', 'for');
  await button(page, 'Delete').click();
  await refuseNext(page, '/alerts/late');
  await expectRefused(page, 'Delete');

  await ns.send('POST', 'alerts/late/silence', { for: '1h' });
  await refuseNext(page, '/silence');
  await button(page, 'End silence').click();
  await expect(page.getByRole('status')).toContainText(REFUSAL);
  await expectAccessible(page);
  await button(page, 'Dismiss').click();

  // The page's data is gone, and its dialog stays.
  await button(page, 'Edit').click();
  const text = page.getByLabel('Rule as YAML or JSON');
  await text.fill('when: {lateness: 1m}');
  await ns.send('DELETE', 'alerts/late');
  await page.waitForResponse((response) => response.status() === 404);
  await expect(text).toBeFocused();
  await confirm(page, 'Save');
  await expect(card(page, 'Rule late')).toContainText('more than 1m late');
});

test('a second click is ignored, and a slow answer is reported on the next page', async ({ page, ns, open }) => {
  await ns.put('report', { schedules: [{ every: '7d' }] });
  await ns.send('POST', 'tasks/report/pause');
  const pauses = recordWrites(page, '/pause');
  await open('tasks/report');
  await button(page, 'Resume').click();
  // The second click of a double click lands on the button that the answer has brought.
  await expect(button(page, 'Pause')).toBeEnabled();
  await button(page, 'Pause').dispatchEvent('click', { detail: 2 });
  expect((await ns.task('report')).state).toBe('active');

  const answer = await delayNext(page, '/pause');
  await button(page, 'Pause').click();
  await page.keyboard.press('Enter');
  await link(page.getByRole('navigation', { name: 'Main' }), 'Queues').click();
  await expect(page.getByRole('heading', { level: 1 })).toContainText('Queues');
  answer();
  await expect(page.getByRole('status')).toContainText('Paused report.');
  expect(pauses).toHaveLength(1);
});

test('a lost answer is called unknown, and a second try starts no second run', async ({ page, ns, open }) => {
  const dialog = page.getByRole('dialog');
  const runCount = async (): Promise<number> => (await ns.send<Schemas['Page_RunView']>('GET', 'runs')).items.length;
  await ns.put('order');
  await ns.put('report');
  await open('tasks/report');
  await button(page, 'Trigger').click();
  await loseNext(page, '/report/trigger');
  await button(dialog, 'Trigger').click();
  await expect(dialog.getByRole('alert')).toContainText('The outcome is unknown');
  await confirm(page, 'Trigger');
  expect(await runCount()).toBe(1);

  await open('tasks?search=r');
  await button(page.getByRole('main'), 'Trigger').click();
  await loseNext(page, `/${(await ns.task('order')).id}/trigger`);
  await button(dialog, 'Trigger').click();
  await expect(dialog.getByRole('listitem')).toHaveText([/order The outcome is unknown/]);
  await confirm(page, 'Trigger');
  expect(await runCount()).toBe(3);
});
