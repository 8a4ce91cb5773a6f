// Claims that confirm their runs, so that a short job needs no heartbeat.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { after, test } from 'node:test';

import { Lease } from '../dist/worker/lease.js';
import { createQueue, gate } from './support/jobs.mjs';
import { startNode, waitFor } from './support/node.mjs';
import { startProxy } from './support/proxy.mjs';

const node = await startNode();
after(node.stop);

const isHeartbeat = ({ url }) => url.endsWith('/heartbeats');
const confirms = ({ body }) => body.includes('"confirm":true');
const carries = ({ body }) => body.includes('"completions":');
const isConfirmed = (response) => response.body.includes('"confirmed":true');
const passOn = (_, forward) => forward();

/** Starts a worker behind a proxy, and gives it jobs until it waits in a poll with `confirm`. */
async function startHealthy(t, decide, handler = () => undefined, options = {}) {
  const queue = await createQueue(t, node.endpoint);
  const proxy = await startProxy(node.endpoint, decide);
  const started = [];
  const running = queue.work((job) => job.payload !== 'first' && (started.push(job.runId), handler(job)), {
    endpoints: proxy.endpoint,
    ...options,
  });
  await queue.reach(await queue.trigger('first'), 'succeeded');
  await waitFor('a poll that confirms', () => proxy.requests.some(confirms));
  return { queue, proxy, started, ...running };
}

async function workBacklog(t, concurrency) {
  const queue = await createQueue(t, node.endpoint);
  const proxy = await startProxy(node.endpoint, passOn);
  queue.work((job) => job.attempt, { endpoints: proxy.endpoint, concurrency });
  // The first jobs need more. So do all that wait in the worker while a busy machine stalls it.
  await waitFor('a job that needs no other request', async () => {
    const ids = (await queue.client.triggerMany(queue.name, Array(40).fill({}))).map(({ run }) => run);
    for (const id of ids) assert.equal((await queue.reach(id, 'succeeded')).output, 1);
    const others = proxy.requests.filter((request) => !carries(request));
    return ids.some((id) => !others.some(({ body }) => body.includes(id)));
  });
  assert.deepEqual([confirms(proxy.requests[0]), queue.errors], [false, []]);
}

test('with one slot, waiting jobs need only the claims that carry results', (t) => workBacklog(t, 1));

test('with four slots, waiting jobs need only the claims that carry results', (t) => workBacklog(t, 4));

test("an idle worker's result goes with a claim that waits for all its slots", async (t) => {
  const queue = await createQueue(t, node.endpoint);
  const proxy = await startProxy(node.endpoint, passOn);
  queue.work(() => undefined, { endpoints: proxy.endpoint, concurrency: 200 });
  const { body } = await waitFor('a claim with a result', async () => {
    await queue.reach(await queue.trigger(), 'succeeded');
    return proxy.requests.find(carries);
  });
  const { confirm, wait, max } = JSON.parse(body);
  assert.deepEqual([confirm, wait, max], [true, '50ms', 200]);
});

test('a confirmed run gets a heartbeat if its handler goes on', async (t) => {
  const finish = gate();
  const { queue, proxy } = await startHealthy(t, passOn, () => finish, { lease: 6 });
  const id = await queue.trigger();
  await waitFor('a heartbeat', () =>
    proxy.requests.some((request) => isHeartbeat(request) && request.body.includes(id)),
  );
  finish.open();
  assert.equal((await queue.reach(id, 'succeeded')).attempt, 1);
});

test("the wait of a long poll does not shorten its run's lease", () => {
  const lease = new Lease(0, {}, new BigInt64Array(2), 0, 19_000, 5000);
  lease.confirmUntil(22_000, 3000);
  assert.deepEqual([lease.isConfirmed, lease.beatAt, lease.expiresAt], [true, 20_000, 21_700]);
});

async function loseResponse(t, { hasResults }) {
  let lost;
  const { queue, proxy, started } = await startHealthy(t, async (request, forward) => {
    const response = await forward();
    if (lost || !isConfirmed(response) || carries(request) !== hasResults) return response;
    lost = JSON.parse(request.body).claim_id;
  });
  const ids = [];
  while (!lost) {
    ids.push(...(await Promise.all([1, 2, 3].map(() => queue.trigger()))));
    for (const id of ids) assert.equal((await queue.reach(id, 'succeeded')).attempt, 1);
    assert.ok(ids.length < 100);
  }
  assert.deepEqual(started.sort(), ids.sort());
  assert.deepEqual(proxy.requests.filter(({ body }) => body.includes(lost)).map(confirms), [true, false]);
}

test('a poll that loses its response is repeated, and costs no attempt', (t) => loseResponse(t, { hasResults: false }));

test('a claim with results that loses its response is repeated, and costs no attempt', (t) =>
  loseResponse(t, { hasResults: true }));

test('a blocked event loop keeps its own run, and leaves another to other workers with all its attempts', async (t) => {
  const queue = await createQueue(t, node.endpoint);
  // The blocked worker's poll gets the new run. This program then claims it, which works only once it has come back.
  const program = `const post = (path, body) =>
      fetch('${node.endpoint}/v1/namespaces/default/' + path, {
        method: 'POST', headers: { 'content-type': 'application/json' }, body: JSON.stringify(body),
      }).then((response) => response.json());
    await post('tasks/${queue.name}/trigger?wait=300ms', {});
    const { runs } = await post('claims', { worker: 'other', queues: ['${queue.name}'], wait: '30s' });
    console.log(runs[0].attempt);`;
  const handler = async (job) => {
    if (job.payload !== 'block') return;
    // Meanwhile the worker starts to poll for its other slot.
    for (let step = 0; step < 20; step++) await job.saveCheckpoint(step);
    return Number(execFileSync(process.execPath, ['--input-type=module', '-e', program]));
  };
  queue.work(handler, { concurrency: 2 });
  for (let jobs = 0; jobs < 2; jobs++) await queue.reach(await queue.trigger(), 'succeeded');
  const { attempt, output } = await queue.reach(await queue.trigger('block'), 'succeeded');
  assert.deepEqual([attempt, output], [1, 1]);
});

test("a claim's error reaches onError with its code", async (t) => {
  const queue = await createQueue(t, node.endpoint);
  const reported = gate();
  queue.work(() => undefined, { queues: ['missing'], onError: reported.open });
  const { name, code, status } = await reported;
  assert.deepEqual([name, code, status], ['CampanileError', 'queue_not_found', 404]);
});
