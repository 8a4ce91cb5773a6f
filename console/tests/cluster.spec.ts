import { button, card, confirm, expect, link, rows, test } from './support/fixtures';

test.afterEach(({ cluster }) => cluster.startAll());

test('leadership is transferred', async ({ page, cluster, open }) => {
  const { leader } = await cluster.status();
  const next = cluster.ids.find((id) => id !== leader);
  await open('cluster');
  await expect(rows(card(page, 'Nodes'))).toHaveText(cluster.ids.map(() => /GiB/));
  await expect(page.getByRole('img', { name: /^Load of node \d: [1-9]/ }).first()).toBeVisible();
  const row = rows(card(page, 'Nodes')).filter({ hasText: `Node ${next}` });
  await button(row, 'Make leader').click();
  await confirm(page, 'Transfer leadership');
  await expect(row).toContainText('Leader');
  expect((await cluster.status()).leader).toBe(next);
});

test('the shard map moves when the leader is killed', async ({ page, cluster, open }) => {
  const leader = (await cluster.status()).leader ?? 0;
  await open('cluster', { node: cluster.ids.find((id) => id !== leader) });
  const shards = card(page, 'Shards').locator(`[title$="node ${leader}"]`);
  await expect(shards.first()).toBeVisible();
  await cluster.kill(leader);
  await expect(shards).toHaveCount(0);
  await expect(rows(card(page, 'Nodes')).filter({ hasText: `Node ${leader}` })).toContainText('Down');
  await expect(rows(card(page, 'Nodes')).filter({ hasText: 'Leader' }).first()).toBeVisible();
  await expect(page.getByRole('alert')).toBeHidden();
});

test('a page says that its node is gone, keeps its data, and goes on when the node is back', async ({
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
