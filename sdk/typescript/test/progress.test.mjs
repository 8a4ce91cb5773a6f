// How progress travels. The conformance tests have what a run shows of it.
import assert from 'node:assert/strict';
import { after, test } from 'node:test';

import { callHandler } from 'campanile';

import { createQueue, gate } from './support/jobs.mjs';
import { startNode, waitFor } from './support/node.mjs';
import { problem, startProxy } from './support/proxy.mjs';

const node = await startNode();
after(node.stop);

const isHeartbeat = ({ url }) => url.endsWith('/heartbeats');

test('bad progress is an error at the call', async () => {
  const report = (...values) => callHandler((job) => job.setProgress(...values), null);
  await report(1, 'é'.repeat(511));
  await assert.rejects(report(2), /progress must be a number from 0 to 1/);
  await assert.rejects(report(1, 'é'.repeat(512)), ({ cause }) => cause.message.includes('1026 bytes'));
  await assert.rejects(report(1, new Map()), /invalid progress data/);
});

test('constant changes cause one heartbeat a second, and a repeated value is not sent again', async (t) => {
  const queue = await createQueue(t, node.endpoint);
  const proxy = await startProxy(node.endpoint, (_, forward) => forward());
  const changes = () => proxy.requests.filter(isHeartbeat).filter(({ body }) => body.includes('"progress"'));
  const id = await queue.trigger();
  const handler = async (job) => {
    const startedAt = performance.now();
    let turn = 0;
    await waitFor('three heartbeats', () => (job.setProgress(0.5, ++turn), changes().length >= 3));
    const seconds = (performance.now() - startedAt) / 1000;
    const count = changes().length;
    await waitFor('the last change', async () => (await queue.client.getRun(id)).progress_data === turn);
    // The second checkpoint follows the answer to any heartbeat that had the last change.
    for (const number of [1, 2]) await job.saveCheckpoint(number);
    const sent = proxy.requests.length;
    job.setProgress(0.5, turn);
    job.setProgress(0.5);
    await job.saveCheckpoint(3);
    return { seconds, count, later: proxy.requests.slice(sent).map(({ body }) => body.includes('"progress')) };
  };
  queue.work(handler, { endpoints: proxy.endpoint, lease: 60 });
  const { seconds, count, later } = (await queue.reach(id, 'succeeded')).output;
  assert.ok(count <= Math.ceil(seconds) + 1, `${count} heartbeats in ${seconds} s`);
  assert.deepEqual(new Set(later), new Set([false]));
});

test('the progress of more runs than one request holds arrives whole', async (t) => {
  const queue = await createQueue(t, node.endpoint);
  const count = 1000;
  const data = 'x'.repeat(1022);
  const jobs = await queue.client.triggerMany(queue.name, Array(count).fill({}));
  const allStarted = gate();
  const finish = gate();
  t.after(finish.open);
  let started = 0;
  const handler = async (job) => {
    if (++started === count) allStarted.open();
    await allStarted;
    job.setProgress(0.5, data);
    await finish;
  };
  const proxy = await startProxy(node.endpoint, (_, forward) => forward());
  queue.work(handler, { endpoints: proxy.endpoint, concurrency: count });
  const reported = () => {
    const items = proxy.requests.filter(isHeartbeat).flatMap(({ body }) => JSON.parse(body).runs);
    return new Set(items.filter((item) => item.progress_data === data).map(({ run }) => run));
  };
  await waitFor('all changes', () => reported().size === count);
  await waitFor('the last run', async () => (await queue.client.getRun(jobs.at(-1).run)).progress_data === data);
  assert.ok(proxy.requests.every(({ body }) => body.length <= 1 << 20));
});

test('data that the cluster rejects costs neither the lease nor the result', async (t) => {
  const queue = await createQueue(t, node.endpoint);
  const isRejected = ({ body }) => body.includes('"progress_data"');
  const proxy = await startProxy(node.endpoint, (request, forward) =>
    isRejected(request) ? problem(400, 'invalid_json') : forward(),
  );
  const handler = async (job) => {
    job.setProgress(0.25, 'early');
    await waitFor('the report', () => queue.errors.length);
    await job.saveCheckpoint('held');
    job.setProgress(0.5, 'late');
    return 'done';
  };
  queue.work(handler, { endpoints: proxy.endpoint });
  const { attempt, output, progress_data } = await queue.reach(await queue.trigger(), 'succeeded');
  assert.deepEqual([attempt, output, progress_data], [1, 'done', undefined]);
});
