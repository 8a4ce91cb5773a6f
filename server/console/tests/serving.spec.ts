import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { createServer, request } from 'node:http';
import type { AddressInfo } from 'node:net';
import { createInterface } from 'node:readline';

import { generateTypes, TYPES_FILE } from '../scripts/types.js';
import { BINARY, ENVIRONMENT, freeBasePort, stop } from './support/cluster';
import { button, card, confirm, expect, link, test } from './support/fixtures';

test('the types match the OpenAPI document', async ({ cluster }) => {
  expect(readFileSync(TYPES_FILE, 'utf8') === (await generateTypes(cluster.url())), 'run `npm run types`').toBe(true);
});

test('the first load is small, and allows nothing from elsewhere', async ({ page, cluster, open }) => {
  await open();
  await expect(page.getByText('No tasks yet')).toBeVisible();
  const loaded = await page.evaluate(() =>
    performance.getEntries().map((entry) => entry.toJSON() as PerformanceResourceTiming),
  );
  const files = loaded.filter(({ name }) => name.includes('/console/'));
  expect(files.length).toBeGreaterThan(2);
  expect(files.reduce((sum, file) => sum + file.encodedBodySize, 0)).toBeLessThan(150_000);

  const response = await fetch(cluster.url(3));
  expect(response.url).toBe(`${cluster.url(3)}/console/`);
  expect(response.headers.get('Content-Security-Policy')).toBe("default-src 'self'");
  const again = await page.request.get(response.url, {
    headers: { 'If-None-Match': response.headers.get('ETag') ?? '' },
  });
  expect(again.status()).toBe(304);
});

test('it works behind a proxy that adds a prefix and replaces the host', async ({ page, context, cluster, ns }) => {
  const proxy = createServer(({ url = '', method, headers }, response) => {
    if (!url.startsWith('/jobs/')) return void response.writeHead(404).end();
    const target = new URL(url.slice('/jobs'.length), cluster.url());
    response.req.pipe(
      request(target, { method, headers: { ...headers, host: target.host } }, (answer) =>
        answer.pipe(response.writeHead(answer.statusCode ?? 502, answer.headers)),
      ),
    );
  });
  await once(proxy.listen(0, '127.0.0.1'), 'listening');
  try {
    await ns.put('a/b', { schedules: [{ every: '7d' }] });
    await page.goto(`http://127.0.0.1:${(proxy.address() as AddressInfo).port}/jobs/`);
    await page.getByLabel('Token').fill(cluster.tokens.admin);
    await button(page, 'Sign in').click();
    await page.getByLabel('Namespace').selectOption(ns.name);
    await link(page.getByRole('navigation'), 'Tasks').click();
    await link(page, 'a/b').click();
    await button(page, 'Pause').click();
    await expect(button(page, 'Resume')).toBeVisible();
    await link(page, 'Definition').click();
    await expect(page.getByLabel('Definition as YAML or JSON')).toContainText(/every/);
    expect(await context.cookies()).toMatchObject([{ path: '/jobs/v1' }]);
  } finally {
    proxy.close().closeAllConnections();
  }
});

test('the time format and the theme are remembered @long', async ({ page, ns, open }) => {
  await ns.put('launch', { schedules: [{ at: '2031-05-04T03:02:01Z' }] });
  await open('tasks');
  await expect(page.locator('time')).toHaveText(/^in \d+d/);
  await page.getByLabel('Times').selectOption('Local');
  await expect(page.locator('time')).toHaveText('2031-05-04 12:02:01');
  await page.getByLabel('Times').selectOption('UTC');
  await page.getByLabel('Theme').selectOption('Dark');
  await page.reload();
  await expect(page.locator('time')).toHaveText('2031-05-04 03:02:01 UTC');
  await expect(page.locator('html')).toHaveCSS('color-scheme', 'dark');
});

test('dev --sample prints an address that shows a failing task and a workflow', async ({ page }) => {
  const flags = ['--sample', '--nodes=1', `--base-port=${await freeBasePort()}`];
  const dev = spawn(BINARY, ['dev', ...flags], { env: ENVIRONMENT, stdio: ['ignore', 'pipe', 'inherit'] });
  try {
    for await (const line of createInterface(dev.stdout)) {
      if (!line.startsWith('console')) continue;
      await page.goto(line.split(' ').at(-1) ?? '');
      break;
    }
    await expect(card(page, 'Needs attention')).toContainText('the API key has expired');
    await link(page, /^Live runs/).click();
    await page.getByRole('row', { name: 'supplier-payouts' }).getByRole('link').first().click();
    await button(page, 'Approve').click();
    await confirm(page, 'Approve');
    await expect(link(page, '6 succeeded')).toBeVisible();
  } finally {
    await stop(dev, 'SIGINT');
  }
});
