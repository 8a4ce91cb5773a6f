// Writes the images of the documentation from a running `campanile dev --sample`: npm run screenshots [ENDPOINT]
import { fileURLToPath } from 'node:url';

import { chromium } from '@playwright/test';

import { LAUNCH_OPTIONS } from '../tests/support/browser.js';

const endpoint = process.argv[2] ?? 'http://127.0.0.1:7701';
const payouts = await (await fetch(`${endpoint}/v1/namespaces/default/tasks/supplier-payouts/runs`)).json();
const events = [
  ['stock.changed', '/warehouse', { item: 'A-204', left: 3 }],
  ['shop.order.placed', '/shop', { id: 17, total: 1200 }],
  ['shop.payment.received', '/payments', { order: 17, amount: 1200 }],
  ['shop.order.placed', '/shop', { id: 18, total: 40 }],
].map(([type, source, data]) => ({ specversion: '1.0', id: crypto.randomUUID(), type, source, data }));
await fetch(`${endpoint}/v1/namespaces/default/cloudevents`, {
  method: 'POST',
  headers: { 'Content-Type': 'application/cloudevents-batch+json' },
  body: JSON.stringify(events),
});
for (const [name, rule] of Object.entries({
  failing: { when: { consecutive_failures: 1 } },
  'queue-backlog': { when: { queue_age: '10m' } },
  'node-down': { when: { node_down: '1m' } },
})) {
  await fetch(`${endpoint}/v1/namespaces/default/alerts/${name}`, {
    method: 'PUT',
    headers: { 'Content-Type': 'application/json' },
    body: JSON.stringify(rule),
  });
}
const browser = await chromium.launch(LAUNCH_OPTIONS);

for (const [name, path, colorScheme] of [
  ['alerts', 'alerts', 'light'],
  ['overview', '', 'light'],
  ['tasks', 'tasks', 'light'],
  ['task', 'tasks/rebuild-search-index', 'light'],
  ['workflow', `runs/${payouts.items[0].id}`, 'light'],
  ['approvals', 'approvals', 'light'],
  ['events', 'events', 'light'],
  ['cluster', 'cluster', 'dark'],
]) {
  const page = await browser.newPage({ viewport: { width: 1360, height: 820 }, colorScheme });
  await page.goto(`${endpoint}/console/#/default/${path}`, { waitUntil: 'networkidle' });
  if (name === 'events') await page.getByRole('button', { name: 'shop.payment.received' }).first().click();
  if (name === 'alerts') await page.getByText('Firing', { exact: true }).waitFor();
  await page.screenshot({ path: fileURLToPath(new URL(`../../../docs/images/${name}.png`, import.meta.url)) });
  await page.close();
}
await browser.close();
