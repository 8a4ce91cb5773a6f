import { test as base, expect, type Locator, type Page } from '@playwright/test';
import axe from 'axe-core';

import { Cluster } from './cluster';
import { Namespace } from './namespace';

export { expect };

type Open = (page?: string, options?: { role?: 'admin' | 'viewer'; node?: number }) => Promise<void>;

export const test = base.extend<{ ns: Namespace; open: Open }, { cluster: Cluster }>({
  cluster: [
    async ({ browser: _ }, use) => {
      void _;
      const cluster = new Cluster();
      try {
        await cluster.start();
        await use(cluster);
      } finally {
        await cluster.remove();
      }
    },
    { scope: 'worker', timeout: 180_000 },
  ],

  ns: async ({ cluster }, use, { testId }) => {
    const name = `test-${testId.slice(-8)}`;
    await cluster.send('PUT', `namespaces/${name}`);
    await use(new Namespace(cluster, name));
  },

  /** Fails the test if a page throws, logs an error, opens an alert or contacts another host. */
  page: async ({ page }, use) => {
    const errors: string[] = [];
    page.on('pageerror', (error) => errors.push(error.stack ?? error.message));
    page.on('dialog', (dialog) => (errors.push(`${dialog.type()}: ${dialog.message()}`), dialog.dismiss()));
    page.on(
      'request',
      (request) => !new URL(request.url()).hostname.startsWith('127.0.0.') && errors.push(request.url()),
    );
    // The browser logs every rejected request, which a page handles.
    page.on(
      'console',
      (message) =>
        message.type() === 'error' &&
        !message.text().startsWith('Failed to load resource') &&
        errors.push(message.text()),
    );
    await use(page);
    expect(errors).toEqual([]);
  },

  /** Opens a page of the test's namespace, signed in. */
  open: async ({ page, cluster, ns }, use) => {
    await use(async (path = '', { role = 'admin', node = 1 } = {}) => {
      const headers = { Authorization: `Bearer ${cluster.tokens[role]}` };
      await page.request.post(`${cluster.url(node)}/v1/session`, { headers, failOnStatusCode: true });
      await page.goto('about:blank');
      await page.goto(`${cluster.url(node)}/console/#/${ns.name}/${path}`);
    });
  },
});

export function button(within: Page | Locator, name: string): Locator {
  return within.getByRole('button', { name, exact: true });
}

export function link(within: Page | Locator, name: string | RegExp): Locator {
  return within.getByRole('link', { name, exact: true });
}

export function card(page: Page, name: string | RegExp): Locator {
  return page.getByRole('region', { name, exact: true });
}

export function rows(within: Locator): Locator {
  return within.locator('tbody tr');
}

/**
 * Replaces the text of the definition's editor. `fill` would select it in the DOM alone, and CodeMirror resets such a
 * selection if it redraws first, for example when the node has checked the text.
 */
export async function replaceText(editor: Locator, text: string): Promise<void> {
  await editor.press('ControlOrMeta+a');
  await editor.page().keyboard.insertText(text);
}

/** Submits the open dialog, and waits until it has closed. */
export async function confirm(page: Page, action: string): Promise<void> {
  await button(page.getByRole('dialog'), action).click();
  await expect(button(page.getByRole('dialog'), action)).toBeHidden();
}

/** Checks that axe finds nothing serious, and that the page does not scroll sideways. */
export async function expectAccessible(page: Page): Promise<void> {
  await expect(page.locator('[aria-busy=true]')).toHaveCount(0);
  await page.evaluate(axe.source);
  const { violations } = await page.evaluate<axe.AxeResults>(
    'axe.run({ resultTypes: ["violations"], preload: false })',
  );
  const serious = violations.filter(({ impact }) => impact === 'serious' || impact === 'critical');
  expect(
    serious.map(({ id, nodes }) => `${id}: ${nodes[0]?.html} ${nodes[0]?.failureSummary}`),
    page.url(),
  ).toEqual([]);
  expect(await page.evaluate('document.documentElement.scrollWidth - innerWidth'), page.url()).toBeLessThanOrEqual(0);
}
