// Single sign-on, against a real provider.
import type { Locator, Page } from '@playwright/test';

import type { Schemas } from './support/cluster';
import { button, expect, expectAccessible, link, test as base } from './support/fixtures';
import { IdentityProvider } from './support/provider';

const SESSION = { 'Campanile-Session': '1' };

const test = base.extend<object, { provider: IdentityProvider }>({
  provider: [
    async ({ cluster }, use) => {
      const provider = new IdentityProvider();
      try {
        await provider.start(cluster);
        await use(provider);
      } finally {
        provider.stop();
      }
    },
    { scope: 'worker', timeout: 120_000 },
  ],
});

test.beforeEach(({ provider }) => provider.reset());

async function signIn(page: Page, url: string, user: string, issuer = 'corp'): Promise<void> {
  await page.goto(url);
  await button(page, `Sign in with ${issuer}`).click();
  await page.getByLabel('User').fill(user);
  await button(page, 'Continue').click();
}

async function cookieNames(page: Page): Promise<string[]> {
  return (await page.context().cookies())
    .map(({ name }) => name)
    .filter((name) => name.startsWith('campanile'))
    .sort();
}

test('a person returns to their page, acts under their name, and signs out', async ({
  page,
  cluster,
  ns,
  provider,
}) => {
  await ns.put('report', { schedules: [{ every: '7d' }] });
  const url = `${cluster.url(2)}/console/#/${ns.name}/tasks/report?tab=runs`;
  await page.goto(url);
  await expect(button(page, 'Sign in with corp')).toBeVisible();
  await expectAccessible(page);
  await signIn(page, url, 'ada');
  await button(page, 'Pause').click();
  await expect(button(page, 'Resume')).toBeVisible();
  expect(page.url()).toBe(url);
  expect(JSON.stringify(await cluster.send('GET', 'audit?by=jwt:corp:ada'))).toContain('pause_task');
  const cookies = (await page.context().cookies()).filter(({ name }) => name.startsWith('campanile'));
  expect(cookies).toMatchObject(Array(2).fill({ httpOnly: true, sameSite: 'Strict', path: '/v1' }));

  await button(page, 'Sign out').click();
  await expect(button(page, 'Sign in with corp')).toBeVisible();
  expect([await cookieNames(page), provider.log]).toEqual([[], ['authorization_code', 'revoked']]);
  // A copy of the refresh token is useless now.
  await page.context().addCookies(cookies);
  expect((await page.request.post(`${cluster.url()}/v1/session:renew`, { headers: SESSION })).status()).toBe(401);
});

test('a viewer of a public client only reads, and is signed out at the provider @long', async ({
  page,
  cluster,
  ns,
}) => {
  await ns.put('report');
  await signIn(page, `${cluster.url()}/console/#/${ns.name}/tasks`, 'vic', 'public');
  await expect(link(page, 'report')).toBeVisible();
  await expect(link(page, 'New task')).toHaveCount(0);
  expect(await cookieNames(page)).toEqual(['campanile_session']);
  await button(page, 'Sign out').click();
  await expect(page.getByText('Goodbye')).toBeVisible();
});

test('a session is renewed in two tabs, outlasts an outage, and ends with its role @long', async ({
  page,
  context,
  cluster,
  ns,
  provider,
}) => {
  await ns.put('job', { schedules: [{ every: '7d' }] });
  provider.lifetimes.token = 1;
  const url = `${cluster.url()}/console/#/${ns.name}/tasks/job`;
  await signIn(page, url, 'ada');
  await expect(button(page, 'Trigger')).toBeVisible();
  const other = await context.newPage();
  await other.goto(url);
  await expect.poll(() => provider.log.filter((grant) => grant === 'refresh_token').length).toBeGreaterThan(2);
  provider.lifetimes.token = 3600;
  const expiry = async (): Promise<number> => {
    const response = await page.request.get(`${cluster.url()}/v1/session`, { headers: SESSION });
    return Date.parse(((await response.json()) as Schemas['Session']).expires_at ?? '');
  };
  await expect.poll(expiry).toBeGreaterThan(Date.now() + 600_000);
  await other.close();
  expect(provider.log).not.toContain('revoked');
  /** Ends the token as its expiry would, once no renewal is in progress. */
  const expectAfterExpiry = (shown: Locator): Promise<void> =>
    expect(async () => {
      await context.clearCookies({ name: 'campanile_session' });
      await expect(shown).toBeVisible({ timeout: 10_000 });
    }).toPass({ timeout: 90_000 });

  provider.isDown = true;
  const outage = page.getByText('Your session cannot be renewed: the identity provider "corp" cannot be used');
  await expectAfterExpiry(outage);
  provider.isDown = false;
  await expect(outage).toBeHidden();

  // A write that finds the token expired is sent again.
  await page.route('**/pause', (route) => route.fulfill({ status: 401 }), { times: 1 });
  await button(page, 'Pause').click();
  await expect(button(page, 'Resume')).toBeVisible();

  provider.groups.ada = [];
  await expectAfterExpiry(button(page, 'Sign in with corp'));
  expect(await cookieNames(page)).toEqual([]);
});

test('renewals back off while the provider is down @long', async ({ page, context, cluster, provider }) => {
  await signIn(page, `${cluster.url()}/console/`, 'ada');
  await expect(button(page, 'Sign out')).toBeVisible();
  // The page goes on polling, but its first back-off never ends.
  await page.evaluate(() => {
    const now = performance.now();
    performance.now = () => now;
  });
  let renewals = 0;
  page.on('request', (request) => (renewals += Number(request.url().endsWith(':renew'))));
  provider.isDown = true;
  await context.clearCookies({ name: 'campanile_session' });
  await expect(page.getByText('Your session cannot be renewed')).toBeVisible();
  const refused = await page.waitForResponse((response) => response.status() === 401);
  await page.waitForResponse((response) => new URL(response.url()).pathname === new URL(refused.url()).pathname);
  expect(renewals).toBe(1);
});

test('a page that is reloaded during a renewal waits with the next @long', async ({ page, cluster, provider }) => {
  provider.lifetimes.token = 1;
  await signIn(page, `${cluster.url()}/console/`, 'ada');
  await expect(button(page, 'Sign out')).toBeVisible();
  let answer: ((value?: unknown) => void) | undefined;
  provider.beforeTokens = () => new Promise((resolve) => (answer = resolve));
  await expect.poll(() => !!answer).toBe(true);
  provider.beforeTokens = undefined;

  await page.clock.setFixedTime(Date.now());
  const requests: string[] = [];
  page.on('request', (request) => requests.push(request.url()));
  await page.reload();
  await expect(page.getByText('No tasks yet')).toBeVisible();
  answer?.();
  expect(requests.filter((url) => url.endsWith(':renew'))).toEqual([]);
});

test('a token that is entered later is never renewed as the earlier person', async ({ page, context, cluster }) => {
  await signIn(page, `${cluster.url()}/console/`, 'ada');
  await expect(button(page, 'Sign out')).toBeVisible();
  await page.goto(`${cluster.url()}/console/?code=x&state=x`);
  await page.getByLabel('Token').fill(cluster.tokens.viewer);
  await button(page, 'Sign in').click();
  await expect(page.getByText('file:viewer')).toBeVisible();
  await context.clearCookies({ name: 'campanile_session' });
  await expect(page.getByLabel('Token')).toBeVisible();
});

test('an answer that was changed, has expired or is used again is refused', async ({ page, cluster, provider }) => {
  const url = `${cluster.url()}/console/`;
  let change: (body: Record<string, string>) => Promise<object> | object = (body) => body;
  await page.route('**/session:finish', async (route) =>
    route.continue({
      postData: JSON.stringify(await change(route.request().postDataJSON() as Record<string, string>)),
    }),
  );
  const expectRefusal = async (why: string): Promise<void> => {
    await expect(page.getByRole('alert')).toContainText(why);
    expect(await cookieNames(page)).not.toContain('campanile_session');
    expect(page.url()).toBe(url);
    await page.context().clearCookies();
  };

  let stolen = '';
  change = (body) => ((stolen = body.code ?? ''), { ...body, state: 'other' });
  await signIn(page, url, 'ada');
  await expectRefusal('this browser has not begun this sign-in');
  // That code is unused, but belongs to another verifier.
  change = (body) => ({ ...body, code: stolen });
  await signIn(page, url, 'ada');
  await expectRefusal('has expired or was used before');
  change = (body) => ({ ...body, iss: 'https://other.example' });
  await signIn(page, url, 'ada');
  await expectRefusal('not from the identity provider at which this sign-in began');

  provider.lifetimes.code = 1;
  change = async (body) => {
    await expect.poll(() => provider.hasCode(body.code ?? '')).toBe(false);
    return body;
  };
  await signIn(page, url, 'ada');
  await expectRefusal('has expired or was used before');
  provider.lifetimes.code = 60;

  change = (body) => body;
  await page.route('**/session:start', async (route) => {
    const response = await route.fetch();
    await route.fulfill({ response, body: (await response.text()).replace('nonce=', 'nonce=other') });
  });
  await signIn(page, url, 'ada');
  await expectRefusal('it belongs to another sign-in');
  await page.unroute('**/session:start');

  await signIn(page, url, 'guest');
  await expectRefusal('jwt:corp:guest has no role here');
  await button(page, 'Sign in with corp').click();
  await button(page, 'Deny').click();
  await expectRefusal('access_denied (<b>no</b>)');
  await expectAccessible(page);
});

test('a foreign return address is refused', async ({ page, cluster }) => {
  const own = `${cluster.url()}/console/`;
  const start = (return_to: string) =>
    page.request.post(`${cluster.url()}/v1/session:start`, { headers: SESSION, data: { provider: 'corp', return_to } });
  for (const foreign of [
    'https://other.example/console/',
    `${own}../x`,
    `${own}?next=x`,
    `//other.example#${own}`,
    '',
  ]) {
    expect(await (await start(foreign)).json()).toMatchObject({ code: 'forbidden', field: 'return_to' });
  }
  expect(await cookieNames(page)).toEqual([]);
  for (let tries = 0; tries < 6; tries++) expect((await start(own)).status()).toBe(200);
  expect(await cookieNames(page)).toHaveLength(4);

  await page.goto(`${cluster.url(3)}/console/`);
  await button(page, 'Sign in with corp').click();
  await expect(page.getByRole('alert')).toContainText('console_urls');
});
