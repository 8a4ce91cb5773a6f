// The client's calls for jobs: triggers, batches, waiting, and changes by filter.
import assert from 'node:assert/strict';
import { after, test } from 'node:test';

import { BatchError, Client, PermanentError } from 'campanile';

import { createQueue } from './support/jobs.mjs';
import { startNode, waitFor } from './support/node.mjs';
import { problem, startProxy } from './support/proxy.mjs';

const node = await startNode();
after(node.stop);

const HOUR_MS = 3_600_000;
const countWaiting = async ({ client, name }) => (await client.getQueue(name)).waiting;

test('a job has its own time, priority and labels, and can be found and rescheduled', async (t) => {
  const queue = await createQueue(t, node.endpoint);
  const { client, name } = queue;
  const options = { delay: { hours: 1 }, priority: 10, labels: { order: '8812', shop: 'eu' } };
  const { run: id, due_at } = await client.trigger(name, 'late', options);
  await queue.trigger('other', { labels: { order: '8812' } });
  const run = await client.getRun(id);
  assert.deepEqual([run.state, run.delayed, run.priority, run.labels], ['pending', true, 10, options.labels]);
  assert.equal(Date.parse(due_at) - Date.parse(run.fired_at), HOUR_MS);
  const found = await client.findRuns({ run_label: ['order=8812', 'shop=eu'] });
  assert.deepEqual(
    found.items.map(({ id }) => id),
    [id],
  );

  const at = new Date(Date.now() + 2 * HOUR_MS);
  assert.equal((await client.rescheduleRun(id, { at })).due_at, at.toISOString());
  await assert.rejects(client.trigger(name, 1, { at, delay: 1 }), { code: 'invalid_field' });
  queue.work((job) => job.payload);
  await client.rescheduleRun(id, { delay: 0 });
  assert.equal((await client.waitForRun(id)).output, 'late');
});

test('a trigger waits for its result, and a repeated key gets the same run', async (t) => {
  const queue = await createQueue(t, node.endpoint);
  const proxy = await startProxy(node.endpoint, (_, forward) => forward());
  const options = { idempotencyKey: 'order-1', idempotencyTtl: { days: 30 } };
  const first = await new Client(proxy.endpoint).trigger(queue.name, 20, options);
  assert.equal(proxy.requests[0].headers['idempotency-ttl'], `${30 * 24 * HOUR_MS}ms`);
  queue.work((job) => job.payload + 1);
  const { run, state, output } = await queue.client.trigger(queue.name, 20, { ...options, wait: 60 });
  assert.deepEqual([run, state, output], [first.run, 'succeeded', 21]);
});

test('waiting ends with the run, the timeout or the signal', async (t) => {
  const queue = await createQueue(t, node.endpoint);
  const { client } = queue;
  const id = await queue.trigger();
  for (const timeout of [0, '50ms']) {
    await assert.rejects(client.waitForRun(id, { timeout }), { code: 'wait_timeout', detail: /still pending/ });
  }
  await assert.rejects(client.waitForRun(id, { signal: AbortSignal.timeout(50) }), { name: 'TimeoutError' });
  await assert.rejects(client.waitForRun(id, { timeout: 'soon' }), /timeout must be a duration/);
  const waiting = client.waitForRun(id);
  await client.cancelRun(id);
  assert.equal((await waiting).state, 'cancelled');
});

test('many waiting callers use few connections, and do not hold up one whose run has ended', async (t) => {
  const queue = await createQueue(t, node.endpoint);
  const polls = { now: 0, most: 0 };
  const proxy = await startProxy(node.endpoint, ({ url }, forward) => {
    if (!/\/runs\/\w+$/.test(url)) return forward();
    polls.most = Math.max(polls.most, ++polls.now);
    return forward().finally(() => polls.now--);
  });
  const client = new Client(proxy.endpoint);
  const [{ run: last }, ...others] = await client.triggerMany(queue.name, Array(81).fill({}));
  const waiting = others.map(({ run }) => client.waitForRun(run));
  await waitFor('all callers', () => others.every(({ run }) => proxy.requests.some(({ url }) => url.includes(run))));
  await client.cancelRun(last);
  assert.equal((await client.waitForRun(last)).state, 'cancelled');
  assert.equal(new Set(proxy.requests.map(({ url }) => url).filter((url) => url.includes('wait='))).size, 64);
  await client.cancelMatching({ task: queue.name });
  assert.ok((await Promise.all(waiting)).every(({ state }) => state === 'cancelled'));
  assert.ok(polls.most <= 4, `${polls.most} polls at a time`);
});

async function submitWithLostResponses(t, count, lostResponse) {
  const queue = await createQueue(t, node.endpoint);
  const lossy = await startProxy(node.endpoint, async (_, forward) => {
    const response = await forward();
    // The first response loses its last lines, and a later one is lost altogether.
    if (lossy.requests.length === 1) response.body = response.body.slice(0, response.body.indexOf('\n') + 1);
    return lossy.requests.length === lostResponse ? undefined : response;
  });
  function* jobs() {
    for (let payload = 0; payload < count; payload++) yield { payload };
  }
  const runs = await new Client(lossy.endpoint).triggerMany(queue.name, jobs());
  assert.deepEqual([new Set(runs.map(({ run }) => run)).size, await countWaiting(queue)], [count, count]);
  for (const index of [0, Math.floor(count / 2), count - 1]) {
    assert.equal((await queue.client.getRun(runs[index].run)).payload, index);
  }
  assert.deepEqual(await queue.client.triggerMany(queue.name, []), []);
}

test('a batch is stored once, although responses are lost', (t) => submitWithLostResponses(t, 5, 2));

test('a batch that needs several requests is stored once @long', (t) => submitWithLostResponses(t, 10_001, 3));

test('a bad job of a batch fails alone, and a repeat with the key adds only what was missing', async (t) => {
  const queue = await createQueue(t, node.endpoint);
  const { client, name } = queue;
  await assert.rejects(client.triggerMany(name, [{}, { payload: new Set() }]), /at index 1 is invalid: a Set/);
  assert.equal(await countWaiting(queue), 0);
  const jobs = [{ payload: 1 }, { payload: 2, priority: 101 }, { payload: 3, key: 'three' }];
  const error = await client.triggerMany(name, jobs).catch((error) => error);
  assert.ok(error instanceof BatchError);
  assert.match(error.message, /1 of 3 items failed/);
  assert.deepEqual(
    error.results.map((result) => result instanceof Error),
    [false, true, false],
  );
  jobs[1].priority = 100;
  const runs = await client.triggerMany(name, jobs, { idempotencyKey: error.idempotencyKey });
  assert.deepEqual([runs[0].run, runs[2].run], [error.results[0].run, error.results[2].run]);
  assert.equal(await queue.trigger(3, { idempotencyKey: 'three' }), runs[2].run);
  assert.equal(await countWaiting(queue), 3);
});

test("a batch gets past a proxy's size limit and a busy node, and reports where it stopped", async (t) => {
  const queue = await createQueue(t, node.endpoint);
  let isBusy = true;
  const proxy = await startProxy(node.endpoint, ({ body }, forward) => {
    if (body.length > 1500) return { status: 413, body: '<html>' };
    if (body.includes('forbidden')) return problem(403, 'forbidden');
    if (!isBusy) return forward();
    isBusy = false;
    const line = { line: 1, status: 503, error: JSON.parse(problem(503, 'overloaded').body) };
    return { status: 200, body: `${JSON.stringify(line)}\n`.repeat(body.trim().split('\n').length) };
  });
  const payloads = ['a', 'b'.repeat(2000), 'c'.repeat(1000), 'd'.repeat(1000), 'forbidden', 'e'.repeat(1400)];
  const sending = new Client(proxy.endpoint).triggerMany(
    queue.name,
    payloads.map((payload) => ({ payload })),
  );
  const { results } = await sending.catch((error) => error);
  assert.deepEqual(
    results.map(({ status = 202 }) => status),
    [202, 413, 202, 202, 403, 403],
  );
  assert.equal(await countWaiting(queue), 3);
});

test('cancelling by filter covers all pages, and a dry run changes nothing', async (t) => {
  const queue = await createQueue(t, node.endpoint);
  const { client, name } = queue;
  await client.triggerMany(name, Array(1001).fill({ labels: { campaign: 'a' } }));
  await queue.trigger('kept', { labels: { campaign: 'b' } });
  const filter = { task: name, run_labels: { campaign: 'a' }, since: new Date(0) };
  await assert.rejects(client.cancelMatching({ task: name, run_labels: { campaign: undefined } }), /has no value/);
  assert.equal((await client.cancelMatching({ ...filter, dry_run: true })).length, 1001);
  assert.equal(await countWaiting(queue), 1002);
  assert.equal((await client.cancelMatching(filter)).filter(({ code }) => !code).length, 1001);
  assert.equal(await countWaiting(queue), 1);
  await assert.rejects(client.cancelMatching({ task: undefined }), { code: 'invalid_field' });
});

test('retrying by filter repeats each failed run once', async (t) => {
  const queue = await createQueue(t, node.endpoint);
  const { client, name } = queue;
  let isBroken = true;
  queue.work(({ payload }) => (isBroken ? Promise.reject(new PermanentError('broken')) : payload));
  const id = await queue.trigger('again');
  assert.equal((await client.waitForRun(id)).state, 'failed');
  isBroken = false;
  const [retried, ...others] = await client.retryMatching({ task: name });
  assert.deepEqual([retried.run, others], [id, []]);
  assert.equal((await client.waitForRun(retried.retried_as)).output, 'again');
  assert.deepEqual(await client.retryMatching({ task: name }), []);
});

test("a queue's pause outlasts a write that omits it, and false resumes", async (t) => {
  const { client, name } = await createQueue(t, node.endpoint);
  await client.putQueue(name, { paused: true });
  assert.equal((await client.putQueue(name, { concurrency: 2 })).paused, true);
  assert.equal((await client.putQueue(name, { paused: false })).paused, false);
});
