// The worker's protocol: leases, tokens and drains.
import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { fileURLToPath } from 'node:url';

import { aborted, createQueue, gate, ONCE } from './support/jobs.mjs';
import { startNode, stopProcess, waitFor } from './support/node.mjs';
import { startProxy } from './support/proxy.mjs';

const node = await startNode();
after(node.stop);

const isHeartbeat = ({ url }) => url.endsWith('/heartbeats');
const isCompletion = ({ url }) => url.endsWith('completions');
const isRefill = ({ body }) => body.includes('"completions":');
const passOn = (_, forward) => forward();

/** Runs the conformance worker in a process of its own, with a lease of 6 s. */
function spawnWorker(t, endpoint, queue) {
  const program = fileURLToPath(new URL('conformance-worker.mjs', import.meta.url));
  const child = spawn(process.execPath, [program, endpoint, queue, '6', '2'], { stdio: ['ignore', 'pipe', 'inherit'] });
  t.after(() => stopProcess(child));
  return child;
}

test('a blocked event loop keeps its lease through a drain, and claims nothing more', async (t) => {
  const queue = await createQueue(t, node.endpoint);
  const proxy = await startProxy(node.endpoint, passOn);
  const file = join(node.directory, 'unblock');
  const id = await queue.trigger({ do: 'block', file });
  const child = spawnWorker(t, proxy.endpoint, queue.name);
  await once(child.stdout, 'data');
  child.kill('SIGTERM');
  const other = await queue.trigger({ do: 'echo' });
  await waitFor('heartbeats for longer than the lease', () => proxy.requests.filter(isHeartbeat).length > 5);
  writeFileSync(file, '');
  assert.deepEqual(await once(child, 'exit'), [0, null]);
  assert.deepEqual((await queue.client.getRun(id)).output, { attempt: 1 });
  assert.deepEqual((await queue.reach(other, 'pending')).attempts, []);
});

test('a handler that blocks sees a cancellation, and keeps its slot until it ends', async (t) => {
  const queue = await createQueue(t, node.endpoint);
  const first = await queue.trigger('block');
  const second = await queue.trigger();
  const noticed = gate();
  const finish = gate();
  const handler = async (job) => {
    if (job.payload !== 'block') return;
    const url = `${node.endpoint}/v1/namespaces/default/runs/${job.runId}/cancel`;
    execFileSync(process.execPath, ['-e', `fetch('${url}', { method: 'POST' })`]);
    const cell = new Int32Array(new SharedArrayBuffer(4));
    for (let polls = 0; !job.cancelled && polls < 3000; polls++) Atomics.wait(cell, 0, 0, 20);
    noticed.open(job.signal.aborted);
    await finish;
  };
  queue.work(handler, { lease: 3 });
  assert.equal(await noticed, true);
  await queue.reach(first, 'cancelled');
  assert.equal((await queue.client.getRun(second)).state, 'pending');
  finish.open();
  await queue.reach(second, 'succeeded');
});

test('without responses, the signal aborts and a waiting checkpoint is rejected', async (t) => {
  const queue = await createQueue(t, node.endpoint);
  let isCut = false;
  const proxy = await startProxy(node.endpoint, (_, forward) => (isCut ? undefined : forward()));
  const id = await queue.trigger();
  const stopped = gate();
  const handler = async (job) => {
    if (job.attempt > 1) return;
    isCut = true;
    const saveError = await job.saveCheckpoint(1).catch((error) => error);
    await aborted(job.signal);
    stopped.open([saveError.message, job.signal.reason.message]);
    isCut = false;
    job.signal.throwIfAborted();
  };
  queue.work(handler, { endpoints: proxy.endpoint, lease: 3 });
  for (const message of await stopped) assert.match(message, /the lease has expired/);
  assert.equal((await queue.reach(id, 'succeeded')).attempt, 2);
});

test('no handler starts before the first heartbeat is answered, and a drain declines the run', async (t) => {
  const queue = await createQueue(t, node.endpoint, { delivery: 'at_most_once', retry: undefined });
  const arrived = gate();
  const answer = gate();
  const proxy = await startProxy(node.endpoint, async (request, forward) => {
    const response = await forward();
    if (isHeartbeat(request)) await (arrived.open(), answer);
    return response;
  });
  const id = await queue.trigger();
  let calls = 0;
  const { worker, stopped } = queue.work(() => ++calls, { endpoints: proxy.endpoint });
  await arrived;
  worker.drain();
  answer.open();
  await stopped;
  assert.deepEqual([calls, (await queue.client.getRun(id)).state], [0, 'pending']);
});

test('after the drain timeout, a run is released only once its handler has ended', async (t) => {
  const queue = await createQueue(t, node.endpoint);
  const id = await queue.trigger();
  const started = gate();
  const finish = gate();
  const handler = async (job) => {
    started.open(job);
    await finish;
    job.signal.throwIfAborted();
  };
  const { worker, stopped } = queue.work(handler, { drainTimeout: 0 });
  const job = await started;
  worker.drain();
  await aborted(job.signal);
  await job.saveCheckpoint('held');
  assert.equal((await queue.client.getRun(id)).state, 'running');
  finish.open();
  await stopped;
  queue.work(({ attempt, checkpoint }) => [attempt, checkpoint]);
  assert.deepEqual((await queue.reach(id, 'succeeded')).output, [1, 'held']);
});

test('a worker waits for its queues', async (t) => {
  const queue = await createQueue(t, node.endpoint);
  queue.work((job) => job.queue, { queues: ['new-1', 'new-2'], labels: { gpu: 'yes' } });
  await waitFor('the error', () => queue.errors.some((message) => message.includes('queue_not_found')));
  for (const name of ['new-1', 'new-2']) {
    await queue.client.putTask(name, { target: { queue: { name, labels: { gpu: 'yes' } } } });
    assert.equal((await queue.reach((await queue.client.trigger(name)).run, 'succeeded')).output, name);
  }
});

test('claims and results are batched within the concurrency and the body limit', async (t) => {
  const queue = await createQueue(t, node.endpoint);
  const proxy = await startProxy(node.endpoint, passOn);
  const ids = await Promise.all(Array.from({ length: 60 }, () => queue.trigger()));
  const full = gate();
  let running = 0;
  let peak = 0;
  const handler = async () => {
    peak = Math.max(peak, ++running);
    if (running === 40) full.open();
    await full;
    running--;
    return 'x'.repeat(60_000);
  };
  queue.work(handler, { endpoints: proxy.endpoint, concurrency: 40 });
  for (const id of ids) await queue.reach(id, 'succeeded');
  assert.deepEqual([peak, queue.errors], [40, []]);
  assert.ok(proxy.requests.filter(isCompletion).length < 30);
});

/** Does twelve waiting jobs, two at a time, and checks that each ran once. */
async function workBacklog(t, proxy) {
  const queue = await createQueue(t, node.endpoint, ONCE);
  const ids = await Promise.all(Array.from({ length: 12 }, (_, index) => queue.trigger(index)));
  let calls = 0;
  let running = 0;
  let peak = 0;
  const handler = async ({ payload, saveCheckpoint }) => {
    calls++;
    peak = Math.max(peak, ++running);
    await saveCheckpoint(1);
    running--;
    return payload;
  };
  queue.work(handler, { endpoints: proxy.endpoint, concurrency: 2 });
  for (const [index, id] of ids.entries()) assert.equal((await queue.reach(id, 'succeeded')).output, index);
  assert.deepEqual([calls, peak <= 2, queue.errors], [12, true, []]);
}

test('while runs are waiting, results go with the claim for their slots', async (t) => {
  let refilled = 0;
  const proxy = await startProxy(node.endpoint, async (request, forward) => {
    const response = await forward();
    if (isRefill(request)) refilled += JSON.parse(response.body).runs.length;
    return response;
  });
  // A last attempt is never claimed ahead, so each result frees a slot. A busy machine can make results go alone.
  await waitFor('a claim with results to get runs', async () => {
    await workBacklog(t, proxy);
    return refilled > 0;
  });
  for (const { max, completions } of proxy.requests.filter(isRefill).map(({ body }) => JSON.parse(body))) {
    assert.ok(max >= completions.length && max <= 2, `max ${max} for ${completions.length} results`);
  }
});

test('a result that is sent again claims no second run for its slot', async (t) => {
  const queue = await createQueue(t, node.endpoint);
  const ids = await Promise.all(Array.from({ length: 6 }, (_, index) => queue.trigger(index)));
  const proxy = await startProxy(node.endpoint, async (request, forward) => {
    if (!isRefill(request)) return forward();
    const { completions, ...claim } = JSON.parse(request.body);
    const response = await forward({ body: JSON.stringify({ ...claim, wait: '0s' }) });
    const refused = completions.map(({ run }) => ({ run, status: 403, code: 'forbidden', detail: 'not yet' }));
    return { ...response, body: JSON.stringify({ ...JSON.parse(response.body), completions: refused }) };
  });
  queue.work(() => undefined, { endpoints: proxy.endpoint, concurrency: 1 });
  for (const id of ids) await queue.reach(id, 'succeeded');
  const reported = proxy.requests.filter(isRefill).flatMap(({ body }) => JSON.parse(body).completions);
  assert.ok(reported.length > 0);
  assert.equal(new Set(reported.map(({ run }) => run)).size, reported.length);
});

test('both threads use the private CA, and renew a token that is revoked during a job', async (t) => {
  const secure = await startNode({ secure: true });
  const ca = join(secure.keys, 'ca.pem');
  t.after(secure.stop);
  const queue = await createQueue(t, secure.endpoint, {}, { ca, tokenFile: join(secure.keys, 'admin.token') });
  const tokenFile = join(secure.directory, 'token');
  let number = 0;
  let token = '';
  const rotate = async () => {
    ({ secret: token } = await queue.client.createToken({ name: `w${++number}`, grants: [{ role: 'admin' }] }));
    writeFileSync(tokenFile, token);
    if (number > 1) await queue.client.revokeToken(`w${number - 1}`);
  };
  await rotate();
  const endpoints = secure.endpoint.replace('127.0.0.1', 'localhost');
  for (const source of [{ tokenFile }, { token: () => token }]) {
    const { worker, stopped } = queue.work(rotate, { endpoints, ca, ...source });
    for (let jobs = 0; jobs < 2; jobs++)
      assert.equal((await queue.reach(await queue.trigger(), 'succeeded')).attempt, 1);
    worker.drain();
    await stopped;
  }
});
