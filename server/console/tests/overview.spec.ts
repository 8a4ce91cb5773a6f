import { card, expect, link, rows, test } from './support/fixtures';

test('an open breaker needs attention, and findings show code as code', async ({ page, ns, open }) => {
  await ns.put('hook', { breaker: { after: 1, probe: '1h', key: 'customer-7' } });
  await ns.fail('hook', 'it is down');
  const held = await ns.trigger('hook');
  await ns.put('report');
  await ns.send('PUT', 'alerts/quiet', { when: { no_success_for: '1d' }, match: { task: 'report' } });
  await open();
  const breaker = card(page, 'Needs attention').getByRole('listitem').filter({ hasText: 'Breaker customer-7' });
  await expect(breaker).toContainText(/Open.*holds 1 run/s);
  await expect(card(page, 'Findings').getByRole('listitem').locator('code').first()).toBeVisible();
  await expect(card(page, 'Findings')).not.toContainText('`');
  await breaker.getByRole('link').click();
  await expect(rows(card(page, 'Runs'))).toContainText([held]);
});

test('the count of stuck runs leads to the runs that it counts', async ({ page, ns, open }) => {
  // Every unfinished run is old enough.
  await page.route(/\/runs\?.*until=10m/, (route) =>
    route.continue({ url: route.request().url().replace('until=10m', 'until=1ms') }),
  );
  await ns.putWorkflow('refund', { review: { signal: {} } });
  await ns.trigger('refund');
  await ns.put('report');
  const stuck = await ns.trigger('report');
  await open();
  await link(page, /^Stuck runs 1 /).click();
  await expect(rows(card(page, 'Stuck runs'))).toHaveText([new RegExp(stuck)]);
});
