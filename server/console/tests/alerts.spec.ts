import { once } from 'node:events';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';

import type { Schemas } from './support/cluster';
import { button, card, confirm, expect, expectAccessible, link, test } from './support/fixtures';
import { HOSTILE, SHOWN } from './support/hostile';

test('a rule is created, edited and deleted', async ({ page, ns, open }) => {
  await ns.send('PUT', 'alerts/taken', { when: { missed: true } });
  await open('alerts');
  await button(page, 'New rule').click();
  const dialog = page.getByRole('dialog');
  const name = dialog.getByLabel('Name');
  const text = dialog.getByLabel('Rule as YAML or JSON');
  await name.fill('taken');
  await button(dialog, 'Create').click();
  await expect(dialog.getByRole('alert')).toContainText('A rule with this name exists');
  await name.fill('billing');
  await text.fill('when: {consecutive_failures: 0}');
  await button(dialog, 'Create').click();
  await expect(dialog.getByRole('alert')).toContainText('when.consecutive_failures');
  await expectAccessible(page);
  await text.fill(
    'when: {failure_rate: {ratio: 0.07}}\nfor: 5m\nmatch: {labels: {team: billing}}\nlabels: {severity: page}',
  );
  await confirm(page, 'Create');
  const rule = card(page, 'Rule billing');
  await expect(rule.locator('dd')).toHaveText([
    'At least 7% of the last 10 runs failed',
    '5m',
    'All tasks with team=billing',
    'No receiver',
    'severity=page',
  ]);
  await expect(page.getByRole('status')).toContainText(/Saved billing.*no task/s);
  await button(page, 'Dismiss').click();

  await button(rule, 'Edit').click();
  await expect(text).toHaveValue(/0\.07/);
  await text.fill((await text.inputValue()).replace('0.07', '0.5'));
  await confirm(page, 'Save');
  await expect(rule).toContainText('At least 50%');
  expect(await ns.send('GET', 'alerts/billing')).toMatchObject({
    for: '5m',
    match: { labels: { team: 'billing' } },
    labels: { severity: 'page' },
  });

  await button(rule, 'Delete').click();
  await confirm(page, 'Delete');
  await expect(page.getByRole('heading', { level: 2 })).toHaveText(['Rule taken']);
});

test('a rule names its receiver without credentials', async ({ page, ns, open }) => {
  const receivers = {
    'the URL in the secret chat (slack)': { url: '{{ secrets.chat }}', format: 'slack' },
    'ops@example.com (mail by 127.0.0.1:2525)': {
      url: 'smtp://127.0.0.1:2525',
      mail: { from: 'cron@example.com', to: ['ops@example.com'] },
    },
    '127.0.0.1:9 (json, grouped for 1m)': { url: 'http://127.0.0.1:9/key?key=1', group: '1m' },
  };
  for (const [index, notify] of Object.values(receivers).entries())
    await ns.send('PUT', `alerts/rule-${index}`, { when: { missed: true }, notify });
  await open('alerts');
  await expect(page.locator('dt:text-is("Notifies") + dd')).toHaveText(Object.keys(receivers));

  await button(card(page, 'Rule rule-1'), 'Edit').click();
  await confirm(page, 'Save');
  await expect(page.getByRole('status')).toContainText('Nothing has changed.');
});

test("a hook's refusal fires an alert that leads to the reason @long", async ({ page, ns, open }) => {
  await ns.send('PUT', 'secrets/key', { value: 'example-key' });
  await ns.send('PUT', 'hooks/pay', { type: 'pay.event', scheme: 'stripe', secret: 'key' });
  await ns.send('PUT', 'alerts/refusals', { when: { hook_refusals: '1h' } });
  await expect(ns.send('POST', 'hooks/pay', {})).rejects.toThrow(/stripe-signature/);
  await open('alerts');
  await expect(card(page, 'Rule refusals')).toContainText(/A hook refused a request within 1h.*All hooks/s);
  await link(page, 'Hook pay').click();
  await expect(card(page, 'Hooks')).toContainText(/Stripe.*no stripe-signature header/s);
});

test('a firing rule is followed from the overview, silenced, and listed first @long', async ({ page, ns, open }) => {
  await ns.send('PUT', 'alerts/a-quiet', { when: { node_down: '1d' } });
  await ns.send('PUT', 'alerts/failing', { when: { consecutive_failures: 1 } });
  for (const index of [1, 2, 3, 4, 5, 6]) {
    await ns.put(`task-${index}`);
    await ns.fail(`task-${index}`, HOSTILE);
  }
  await open();
  await link(card(page, 'Needs attention'), 'Alert failing').click();
  const rule = card(page, 'Rule failing');
  await expect(rule.getByRole('listitem')).toContainText(Array(6).fill(SHOWN));

  await button(rule, 'Silence').click();
  await page.getByRole('dialog').getByLabel('For').fill('3d');
  await confirm(page, 'Silence');
  await expect(rule).toContainText(/Silence ends\s*in (2d 23h|3d)/);
  await expectAccessible(page);
  await button(rule, 'End silence').click();
  await expect(button(rule, 'Silence')).toBeVisible();
  expect((await ns.send<Schemas['AlertRuleView']>('GET', 'alerts/failing')).silenced_until).toBeUndefined();

  await link(page.getByLabel('Breadcrumb'), 'Alerts').click();
  await expect(page.getByRole('heading', { level: 2 })).toHaveText(['Rule failing', 'Rule a-quiet']);
  await link(rule, 'Show all 6 alerts').click();
  await link(rule, 'task-6').click();
  await expect(page.getByRole('heading', { level: 1 })).toHaveText('task-6');
});

test('a rule says why its notification was not sent, and links to its queue @long', async ({ page, ns, open }) => {
  const receiver = createServer((_, response) => response.writeHead(503).end());
  await once(receiver.listen(0, '127.0.0.1'), 'listening');
  try {
    const url = `http://127.0.0.1:${(receiver.address() as AddressInfo).port}/alerts`;
    await ns.send('PUT', 'alerts/backlog', { when: { queue_age: '1ms' }, match: { queue: 'jobs' }, notify: { url } });
    await ns.put('waits');
    await ns.trigger('waits');
    await open('alerts');
    await expect(card(page, 'Rule backlog')).toContainText(/1 notification not sent: .*503/);
    await expectAccessible(page);
    await link(page, 'Queue jobs').click();
    await expect(page.getByRole('heading', { level: 1 })).toHaveText('jobs');
  } finally {
    await ns.send('DELETE', 'alerts/backlog');
    receiver.close().closeAllConnections();
  }
});
