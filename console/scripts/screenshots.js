// Writes the images of the documentation from a running `campanile dev --sample`: npm run screenshots [ENDPOINT]
import { fileURLToPath } from 'node:url';

import { chromium } from '@playwright/test';

import { LAUNCH_OPTIONS } from '../tests/support/browser.js';

const endpoint = process.argv[2] ?? 'http://127.0.0.1:7701';
const payouts = await (await fetch(`${endpoint}/v1/namespaces/default/tasks/supplier-payouts/runs`)).json();
const browser = await chromium.launch(LAUNCH_OPTIONS);

for (const [name, path, colorScheme] of [
  ['overview', '', 'light'],
  ['tasks', 'tasks', 'light'],
  ['task', 'tasks/rebuild-search-index', 'light'],
  ['workflow', `runs/${payouts.items[0].id}`, 'light'],
  ['cluster', 'cluster', 'dark'],
]) {
  const page = await browser.newPage({ viewport: { width: 1360, height: 820 }, colorScheme });
  await page.goto(`${endpoint}/console/#/default/${path}`, { waitUntil: 'networkidle' });
  await page.screenshot({ path: fileURLToPath(new URL(`../../docs/images/${name}.png`, import.meta.url)) });
  await page.close();
}
await browser.close();
