import { REFUSAL, refuseNext } from './support/answers';
import type { Schemas } from './support/cluster';
import { button, card, confirm, expect, expectAccessible, link, rows, test } from './support/fixtures';

test('signing in keeps the token from scripts and from other sites', async ({ page, context, cluster, ns }) => {
  await ns.put('report');
  const paths: string[] = [];
  page.on('request', (request) => paths.push(new URL(request.url()).pathname));
  await page.goto(`${cluster.url()}/console#/${ns.name}/tasks/report`);
  await expect(button(page, 'Sign in')).toBeVisible();
  await expect(page.getByRole('alert')).toBeHidden();
  // Any other request would be audited as denied.
  expect(paths.filter((path) => !/^\/(console|v1\/session)/.test(path))).toEqual([]);
  await page.getByLabel('Token').fill('cmp_wrong');
  await page.keyboard.press('Enter');
  await expect(page.getByRole('alert')).toContainText('token');
  await expectAccessible(page);
  await page.getByLabel('Token').fill(` ${cluster.tokens.admin}\n`);
  await button(page, 'Sign in').click();
  await expect(button(page, 'Trigger')).toBeVisible();
  expect(await context.cookies()).toMatchObject([{ httpOnly: true, sameSite: 'Strict', path: '/v1' }]);
  expect(await page.evaluate('document.cookie + JSON.stringify([localStorage, sessionStorage])')).not.toContain('cmp_');
  await expect.poll(async () => JSON.stringify(await cluster.send('GET', 'audit?by=file:admin'))).toContain('sign_in');

  // These requests carry the cookie.
  const trigger = async (headers: Record<string, string>): Promise<number> =>
    (await page.request.post(`${cluster.url()}/v1/namespaces/${ns.name}/tasks/report/trigger`, { headers })).status();
  expect(await trigger({})).toBe(401);
  expect(await trigger({ 'Campanile-Session': '1', Origin: 'https://other.example' })).toBe(403);
  expect(await trigger({ 'Campanile-Session': '1', Origin: cluster.url() })).toBe(202);

  await button(page, 'Sign out').click();
  await expect(button(page, 'Sign in')).toBeVisible();
  expect(await context.cookies()).toEqual([]);
});

test('a token is created, limited to its namespace, and revoked', async ({ page, cluster, ns, open }) => {
  await open('access?tab=tokens');
  await button(page, 'New token').click();
  const dialog = page.getByRole('dialog');
  await dialog.getByLabel('Name', { exact: true }).fill('team');
  await dialog.getByLabel('Role').selectOption('submitter');
  await dialog.getByLabel('Namespace').selectOption(ns.name);
  await confirm(page, 'Create');
  const secret = await page.getByLabel('Secret').innerText();
  await page.context().grantPermissions(['clipboard-read', 'clipboard-write']);
  await button(page, 'Copy').click();
  await expect(dialog).toContainText('Copied.');
  expect(await page.evaluate('navigator.clipboard.readText()')).toBe(secret);
  await button(page, 'Close').click();
  await expect(rows(card(page, 'Tokens'))).toContainText(`submitter in ${ns.name}`);

  const other = await (await page.context().browser()?.newContext())?.newPage();
  if (!other) throw new Error('there is no browser');
  await other.goto(`${cluster.url(2)}/console/#/default/tasks`);
  await other.getByLabel('Token').fill(secret);
  await button(other, 'Sign in').click();
  await expect(other.getByLabel('Namespace').getByRole('option')).toHaveText([ns.name]);
  await expect(other.getByRole('navigation', { name: 'Main' }).getByRole('link')).toHaveText([
    'Overview',
    'Tasks',
    'Runs',
    'Approvals',
    'Queues',
    'Machines',
    'Calendars',
    'Events',
    'Alerts',
    'Access',
  ]);
  await link(other, 'Events').click();
  await expect(other.getByRole('navigation', { name: 'Sections' }).getByRole('link')).toHaveText([
    'Recent',
    'Sources',
    'Hooks',
  ]);

  await button(page, 'Revoke').click();
  await confirm(page, 'Revoke');
  await expect(other.getByRole('alert')).toContainText(/Your session has ended.*revoked/);
  await other.close();
  await cluster.send('POST', 'tokens', { name: 'brief', grants: [{ role: 'viewer' }], expires_in: '1s' });
  await expect(rows(card(page, 'Tokens'))).toContainText(/brief\s*Expired/);
  await cluster.send('DELETE', 'tokens/brief');
  await link(page, 'Audit').click();
  await page.getByLabel('Resource').fill('team');
  await expect(rows(card(page, 'Audit log'))).toHaveText([/file:admin.*revoke_token/, /file:admin.*create_token/]);
});

test('a namespace is created with a quota, changed and deleted', async ({ page, cluster, open }) => {
  const quota = async (): Promise<unknown> =>
    (await cluster.send<Schemas['NamespaceView']>('GET', 'namespaces/shop')).quota;
  await open('access');
  await button(page, 'New namespace').click();
  await page.getByLabel('Name', { exact: true }).fill('shop');
  await page.getByLabel('Tasks', { exact: true }).fill('5');
  await confirm(page, 'Create');
  expect(await quota()).toEqual({ tasks: 5 });
  const row = rows(card(page, 'Namespaces and quotas')).filter({ hasText: 'shop' });
  await button(row, 'Edit quotas').click();
  await page.getByLabel('Tasks', { exact: true }).clear();
  await page.getByLabel('Live runs').fill('9');
  await confirm(page, 'Save');
  expect(await quota()).toEqual({ live_runs: 9 });

  await cluster.send('PUT', 'namespaces/shop/secrets/key', { value: 'example' });
  await button(row, 'Delete').click();
  const contents = page.getByRole('dialog').getByRole('listitem');
  await expect(contents).toHaveText(['Secrets: 1']);
  await cluster.send('PUT', 'namespaces/shop/alerts/late', { when: { missed: true } });
  await button(page.getByRole('dialog'), 'Delete').click();
  await expect(page.getByRole('alert')).toContainText('Its contents have changed');
  await expect(contents).toHaveText(['Alert rules: 1', 'Secrets: 1']);
  await refuseNext(page, '/namespaces/shop');
  await button(page.getByRole('dialog'), 'Delete').click();
  await expect(page.getByRole('alert')).toContainText(REFUSAL);
  await confirm(page, 'Delete');
  await expect(row).toBeHidden();
});
