// The main pages on a screen that is 390 pixels wide.
import type { Page } from '@playwright/test';

import { button, card, expect, rows, test } from './support/fixtures';

test.use({ viewport: { width: 390, height: 844 } });

/** Returns the names of the links of the menu, the buttons and the fields that reach beyond a side of the screen. */
function cutOff(page: Page): Promise<string[]> {
  return page.locator('nav a, button, input, select, textarea').evaluateAll((controls) =>
    controls
      .filter((control) => {
        const { left, right, width } = control.getBoundingClientRect();
        return width > 0 && (left < 0 || right > innerWidth);
      })
      .map((control) => control.textContent || control.outerHTML),
  );
}

test('the whole menu and every button are within the screen', async ({ page, cluster, ns, open }) => {
  const name = 'send-the-monthly-invoices-to-all-customers';
  await ns.put(name, { schedules: [{ cron: '0 3 1 1 *' }], labels: { team: 'billing' } });
  const run = await ns.fail(name, 'the mail server has refused the connection');
  await ns.send('PUT', `workers/${name}/machine`, { instance: 'a', queues: ['jobs'], tasks: [name] });
  await ns.send('PUT', 'calendars/holidays', { dates: ['12-25'] });
  await ns.send('PUT', `alerts/${name}`, { when: { missed: true } });
  await ns.putWorkflow('refund', { review: { signal: {} } });
  await ns.trigger('refund');
  await cluster.send('POST', 'tokens', { name, grants: [{ role: 'viewer', namespace: ns.name }] });

  await open();
  for (const [path, text] of Object.entries({
    overview: 'Needs attention',
    tasks: name,
    [`tasks/${name}`]: 'Triggered.',
    [`tasks/${name}?tab=definition`]: 'at 03:00',
    runs: name,
    [`runs/${run}`]: 'mail server',
    approvals: 'review',
    queues: 'worker-1',
    'queues/jobs?tab=dead_letters': 'mail server',
    machines: name,
    calendars: 'holidays',
    events: 'campanile event send',
    alerts: name,
    cluster: 'GiB',
    access: ns.name,
    'access?tab=tokens': name,
  })) {
    await page.evaluate((hash) => (location.hash = hash), `/${ns.name}/${path}`);
    await expect(page.getByRole('main'), path).toContainText(text);
    await expect(page.locator('[aria-busy=true]')).toHaveCount(0);
    expect.soft(await cutOff(page), path).toEqual([]);
    expect.soft(await page.evaluate('document.documentElement.scrollWidth'), path).toBe(390);
  }

  await button(rows(card(page, 'Tokens')).filter({ hasText: name }), 'Revoke').click();
  await expect(button(page.getByRole('dialog'), 'Revoke')).toBeInViewport({ ratio: 1 });
  await cluster.send('DELETE', `tokens/${name}`);
});
