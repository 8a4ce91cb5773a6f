// Erasing one customer's runs.
import assert from 'node:assert/strict';
import { after, test } from 'node:test';

import { App, Client } from 'campanile';

import { aborted, gate, work } from './support/jobs.mjs';
import { startNode } from './support/node.mjs';
import { startProxy } from './support/proxy.mjs';

const node = await startNode();
after(node.stop);

test("erase waits for a customer's live run, and leaves the other customers' runs", async (t) => {
  const app = new App(node.endpoint, { queue: 'mail' });
  const started = gate();
  const finish = gate();
  const mail = app.task('mail', { run_labels: { kind: 'mail' } }, async ({ to, isSlow }, { signal }) => {
    if (isSlow) await Promise.all([started.open(), aborted(signal), finish]);
    return to;
  });
  await app.sync();
  work(t, app, { lease: 6, hungAfter: 600 });
  const enqueue = (tenant, isSlow) => mail.enqueue({ to: `${tenant}@example.org`, isSlow }, { labels: { tenant } });
  const ended = await enqueue('ann');
  const other = await enqueue('bob');
  for (const run of [ended, other]) await run.result();
  const live = await enqueue('ann', true);
  await started;
  const labels = { tenant: 'ann', kind: 'mail' };
  const remaining = [{ run: live.id, reason: 'live' }];
  assert.deepEqual(await app.client.erase(labels, { timeout: 0 }), { erased: 1, remaining });
  const proxy = await startProxy(node.endpoint, (_, forward) => forward().finally(finish.open));
  assert.deepEqual(await new Client(proxy.endpoint).erase(labels), { erased: 2, remaining: [] });
  for (const { id } of [ended, live]) assert.doesNotMatch(JSON.stringify(await app.client.getRun(id)), /ann@/);
  await assert.rejects(ended.result(), { code: 'run_erased', message: /succeeded, but its data was erased/ });
  assert.equal(await other.result(), 'bob@example.org');
});

test('erase adds up the pages of its last pass, and does not wait for unsettled runs', async () => {
  const unsettled = { run: 'r2', reason: 'unsettled' };
  const pages = [
    { erased: 3, remaining: [{ run: 'r1', reason: 'live' }], next_page_token: 'a' },
    { erased: 2, remaining: [unsettled] },
    { erased: 4, remaining: [], next_page_token: 'b' },
    { erased: 2, remaining: [unsettled] },
  ];
  const proxy = await startProxy(node.endpoint, () => ({ status: 200, body: JSON.stringify(pages.shift()) }));
  const client = new Client(proxy.endpoint);
  await assert.rejects(client.erase({ tenant: undefined, kind: 'mail' }), /"tenant" has no value/);
  assert.deepEqual(await client.erase({ tenant: 'ann' }), { erased: 6, remaining: [unsettled] });
  assert.deepEqual(
    proxy.requests.map(({ body }) => JSON.parse(body).page_token),
    [undefined, 'a', undefined, 'b'],
  );
  await assert.rejects(new Client(node.endpoint).erase({}), { code: 'invalid_field' });
});
