import { execFileSync, spawn } from 'node:child_process';

import { REFUSAL, refuseNext } from './support/answers';
import { BINARY, ENVIRONMENT, freeBasePort, stop } from './support/cluster';
import { button, card, confirm, expect, expectAccessible, link, rows, test } from './support/fixtures';

test.afterEach(({ cluster }) => cluster.startAll());

test('leadership is transferred', async ({ page, cluster, open }) => {
  const { leader } = await cluster.status();
  const next = cluster.ids.find((id) => id !== leader);
  await open('cluster');
  await expect(rows(card(page, 'Nodes'))).toHaveText(cluster.ids.map(() => /GiB/));
  await expect(card(page, 'Nodes').locator('td:nth-child(3)')).toHaveText(['zone-1', 'zone-2', '–']);
  await expect(page.getByRole('img', { name: /^Load of node \d: [1-9]/ }).first()).toBeVisible();
  const row = rows(card(page, 'Nodes')).filter({ hasText: `Node ${next}` });
  await button(row, 'Make leader').click();
  await confirm(page, 'Transfer leadership');
  await expect(row).toContainText('Leader');
  expect((await cluster.status()).leader).toBe(next);
});

test('a cluster that is restored from a backup task is held until it is resumed', async ({
  page,
  cluster,
  ns,
  open,
}) => {
  const to = cluster.file('backups');
  const data = `--data=${cluster.file('restored')}`;
  await ns.put('backup', { target: { backup: { to, keep: 2 } } });
  const run = await ns.trigger('backup');
  await open('tasks/backup');
  await expect(card(page, 'Summary')).toContainText(`Backup to ${to}, keeping 2`);
  await expect.poll(async () => (await ns.run(run)).state).toBe('succeeded');

  const port = await freeBasePort();
  const api = `127.0.0.1:${port}`;
  const peer = `127.0.0.1:${port + 100}`;
  const flags = [data, '--node=1', `--cluster=1=${peer}`];
  execFileSync(BINARY, ['restore', to, '--hold', ...flags], { env: ENVIRONMENT, stdio: 'pipe' });
  const access = [`--tokens=${cluster.file('tokens.toml')}`, `--secret-keys=${cluster.file('secrets.toml')}`];
  const node = spawn(BINARY, ['serve', ...flags, ...access, `--listen=${api}`, `--peer=${peer}`], {
    env: ENVIRONMENT,
    stdio: 'ignore',
  });
  try {
    await expect(async () => expect((await fetch(`http://${api}/readyz`)).status).toBe(200)).toPass();
    // The cookie of the first cluster is sent to this port too.
    await page.goto(`http://${api}/console/#/${ns.name}`);
    await link(card(page, 'Needs attention'), 'Cluster').click();
    await expect(page.getByText('The cluster is held.')).toBeVisible();
    await expectAccessible(page);
    await button(page, 'Resume').click();
    await refuseNext(page, '/resume');
    await button(page.getByRole('dialog'), 'Resume').click();
    await expect(page.getByRole('alert')).toContainText(REFUSAL);
    await confirm(page, 'Resume');
    await expect(page.getByText('The cluster is held.')).toBeHidden();
    await expect(rows(card(page, 'Nodes'))).toHaveCount(1);
  } finally {
    await stop(node, 'SIGKILL');
  }
});

test('old data is marked while the node is frozen, and is replaced afterwards', async ({ page, cluster, open }) => {
  const { leader } = await cluster.status();
  const node = cluster.ids.find((id) => id !== leader) ?? 0;
  await open('cluster', { node });
  await expect(card(page, 'Summary')).toBeVisible();
  const thaw = cluster.freeze(node);
  try {
    await expect(page.getByText(/Old data, last updated|last current/)).toBeVisible();
    await expect(page.getByRole('banner')).not.toContainText('Live');
    // A back-off by this one request would last a minute.
    await expect(page.getByText(/(last updated|last current) ([89]s|\d\ds|\d+m)/)).toBeVisible();
  } finally {
    thaw();
  }
  await expect(page.getByText('There is no leader')).toBeHidden();
  await expect(page.getByRole('banner')).toContainText('Live');
});

test('the shard map moves when the leader is killed @long', async ({ page, cluster, open }) => {
  const leader = (await cluster.status()).leader ?? 0;
  await open('cluster', { node: cluster.ids.find((id) => id !== leader) });
  const shards = card(page, 'Shards').locator(`[title$="node ${leader}"]`);
  await expect(shards.first()).toBeVisible();
  await cluster.kill(leader);
  await expect(shards).toHaveCount(0);
  const dead = rows(card(page, 'Nodes')).filter({ hasText: `Node ${leader}` });
  await expect(dead).toContainText('Down');
  await expect(dead.locator('.number').first(), 'its lag').toHaveText('–');
  await expect(rows(card(page, 'Nodes')).filter({ hasText: 'Leader' }).first()).toBeVisible();
  await expect(page.getByRole('alert')).toBeHidden();
});

test('a page says that its node is gone, keeps its data, and goes on when the node is back @long', async ({
  page,
  cluster,
  ns,
  open,
}) => {
  const leader = (await cluster.status()).leader ?? 0;
  await ns.put('before');
  await open('tasks', { node: leader });
  await expect(link(page, 'before')).toBeVisible();
  await cluster.kill(leader);
  await expect(page.getByRole('alert')).toContainText(`Node ${leader} does not respond.`);
  await expect(link(page, 'before')).toBeVisible();
  await expect(link(page, /^Open on node/)).toHaveCount(2);
  await cluster.startAll();
  await ns.put('after');
  await expect(link(page, 'after')).toBeVisible();
  await expect(page.getByRole('alert')).toBeHidden();
});
