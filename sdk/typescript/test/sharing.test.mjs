// Concurrent triggers that share a request.
import assert from 'node:assert/strict';
import { AsyncLocalStorage } from 'node:async_hooks';
import { after, test } from 'node:test';

import { Client } from 'campanile';
import { Client as PortableClient } from 'campanile/client';

import { createQueue, gate } from './support/jobs.mjs';
import { startNode, waitFor } from './support/node.mjs';
import { problem, startProxy } from './support/proxy.mjs';

const node = await startNode();
after(node.stop);

const isBatch = ({ url }) => url.endsWith(':batch');
const jobsIn = ({ body }) => body.trim().split('\n').length;
const passOn = (_, forward) => forward();

/** Returns a queue, with triggers that go through a proxy. */
async function proxiedQueue(t, decide, options) {
  const { client, name } = await createQueue(t, node.endpoint);
  const { endpoint, requests } = await startProxy(node.endpoint, decide);
  const proxied = new Client(endpoint, options);
  const trigger = (payload, options) => proxied.trigger(name, payload, options);
  return {
    requests,
    trigger,
    triggerAll: (payloads) => Promise.all(payloads.map((payload) => trigger(payload))),
    payloadsOf: (jobs) => Promise.all(jobs.map(async ({ run }) => (await client.getRun(run)).payload)),
    countWaiting: async () => (await client.getQueue(name)).waiting,
  };
}

test('concurrent triggers share a request, and each has its own key and answer', async (t) => {
  const { requests, trigger, payloadsOf, countWaiting } = await proxiedQueue(t, passOn);
  const lone = await trigger('a', { idempotencyKey: 'own "a"' });
  const changing = { text: 'ü\n' };
  const calls = [trigger('a', { idempotencyKey: 'own "a"' }), trigger(changing), trigger(), trigger(4, { delay: 60 })];
  calls.push(...[1, 2].map(() => trigger('b', { idempotencyKey: 'own b' })));
  changing.text = 'later';
  const jobs = await Promise.all(calls);
  assert.deepEqual(requests.map(jobsIn), [1, 6]);
  assert.deepEqual(requests.map(isBatch), [false, true]);
  assert.deepEqual(await payloadsOf(jobs), ['a', { text: 'ü\n' }, undefined, 4, 'b', 'b']);
  const repeat = { ...lone, repeated: true, state: 'pending' };
  assert.deepEqual([jobs[0], jobs[4].run, 'due_at' in jobs[3]], [repeat, jobs[5].run, true]);
  assert.equal(await countWaiting(), 4);
});

test('a shared request has at most 128 jobs and 1 MiB', async (t) => {
  const { requests, triggerAll, countWaiting } = await proxiedQueue(t, passOn);
  await triggerAll(Array(200).fill(1));
  assert.deepEqual(new Set(requests.map(jobsIn)), new Set([128, 72]));
  await triggerAll(Array(100).fill('€'.repeat(20_000)));
  assert.ok(requests.every((request) => isBatch(request) && Buffer.byteLength(request.body) <= 1 << 20));
  assert.equal(await countWaiting(), 300);
});

test('a bad or huge job fails alone, with the error of a single trigger', async (t) => {
  const { trigger, countWaiting } = await proxiedQueue(t, passOn);
  await trigger(1, { idempotencyKey: 'taken' });
  const bad = [
    () => trigger(2, { priority: 101 }),
    () => trigger(2, { idempotencyKey: 'taken' }),
    () => trigger('x'.repeat(600_000)),
    () => trigger('\ud800'),
  ];
  const together = await Promise.allSettled([trigger(3), ...bad.map((call) => call()), trigger(4)]);
  for (const [index, call] of bad.entries()) {
    await assert.rejects(call(), { message: together[index + 1].reason.message });
  }
  assert.equal(await countWaiting(), 3);
});

test('triggers with other headers, a wait or an active span do not share a request', async (t) => {
  const { requests, trigger } = await proxiedQueue(t, passOn);
  const spans = new AsyncLocalStorage();
  const api = Symbol.for('opentelemetry.js.api.1');
  globalThis[api] = { context: { active: () => ({ getValue: () => spans.getStore() }) } };
  t.after(() => Reflect.deleteProperty(globalThis, api));
  const traced = (digit) => ({ headers: { traceparent: `00-${digit.repeat(32)}-${digit.repeat(16)}-01` } });
  const calls = [traced('1'), traced('1'), traced('2'), {}, { headers: { authorization: 'Bearer other' } }];
  calls.push({ wait: 0 }, { wait: 0 }, { idempotencyTtl: '1h' }, { idempotencyTtl: '2h' });
  await Promise.all([...calls.map((options) => trigger(1, options)), spans.run({}, trigger), spans.run({}, trigger)]);
  const batches = requests.filter(isBatch).map((batch) => [jobsIn(batch), batch.headers.traceparent]);
  assert.deepEqual([batches, requests.length], [[[2, traced('1').headers.traceparent]], 10]);
});

test("campanile/client gives fetch each trigger by itself, in its caller's context", async (t) => {
  const client = new PortableClient(node.endpoint);
  const trigger = (payload) => client.trigger('a', payload);
  const callers = new AsyncLocalStorage();
  const seen = [];
  t.mock.method(globalThis, 'fetch', async (url, { body }) => {
    seen.push([callers.getStore(), isBatch({ url }), body]);
    return Response.json({ run: `r${callers.getStore()}`, occurrence_id: 'o' }, { status: 202 });
  });
  const jobs = await Promise.all([1, 2].map((caller) => callers.run(caller, trigger, caller)));
  assert.deepEqual(seen, [
    [1, false, '{"payload":1}'],
    [2, false, '{"payload":2}'],
  ]);
  assert.deepEqual([jobs[0].run, jobs[1].run], ['r1', 'r2']);
});

test('unanswered requests do not hold back later triggers', async (t) => {
  const answer = gate();
  const decide = ({ body }, forward) => (body.includes('stuck') ? answer.then(forward) : forward());
  const { requests, trigger, triggerAll, payloadsOf, countWaiting } = await proxiedQueue(t, decide, { timeout: 600 });
  const stuck = [];
  while (stuck.length < 4) {
    stuck.push(trigger('stuck'));
    await waitFor('a request of its own', () => requests.length === stuck.length);
  }
  const later = triggerAll([1, 2, 3]);
  await waitFor('the later request', () => requests.length > 4);
  assert.deepEqual(await payloadsOf(await later), [1, 2, 3]);
  assert.deepEqual([requests.map(jobsIn), await countWaiting()], [[1, 1, 1, 1, 3], 3]);
  answer.open();
  await Promise.all(stuck);
});

test('after a shared request with an unknown outcome, a refusal does not hide that', async (t) => {
  const { trigger } = await proxiedQueue(t, (request) => (isBatch(request) ? undefined : problem(403, 'forbidden')));
  const check = (idempotencyKey) =>
    assert.rejects(trigger(1, { idempotencyKey }), { code: 'outcome_unknown', idempotencyKey });
  await Promise.all(['a', 'b'].map(check));
});

test('a shared request is repeated with a new token', async (t) => {
  const tokens = ['old', 'new'];
  const decide = ({ headers }, forward) =>
    headers.authorization === 'Bearer old' ? problem(401, 'unauthenticated') : forward();
  const { triggerAll, countWaiting } = await proxiedQueue(t, decide, { token: () => tokens.shift() });
  await triggerAll([1, 2, 3]);
  assert.equal(await countWaiting(), 3);
});

test('a signal or a timeout ends only its own call, and a call that has not left is never sent', async (t) => {
  // Calls wait for the requests in flight for 50 ms, which this test stretches.
  const { setTimeout } = globalThis;
  t.mock.method(globalThis, 'setTimeout', (run, ms, ...rest) => setTimeout(run, ms === 50 ? 60_000 : ms, ...rest));
  const answer = gate();
  const { requests, trigger, payloadsOf, countWaiting } = await proxiedQueue(t, (_, forward) => answer.then(forward));
  const sent = new AbortController();
  const unsent = new AbortController();
  const aborted = trigger('aborted', { signal: sent.signal });
  const late = assert.rejects(trigger('late', { timeout: 1 }), { code: 'outcome_unknown' });
  const kept = [trigger(0)];
  for (let inFlight = 1; inFlight <= 4; inFlight++) {
    await waitFor('a request of its own', () => requests.length === inFlight);
    kept.push(trigger(inFlight));
  }
  const waiting = trigger('unsent', { signal: unsent.signal });
  await assert.rejects(trigger('unsent', { timeout: 0.04 }), { code: 'unreachable' });
  kept.push(trigger(5));
  sent.abort(new Error('sent'));
  await assert.rejects(aborted, { message: 'sent' });
  unsent.abort(new Error('unsent'));
  await assert.rejects(waiting, { message: 'unsent' });
  await late;
  answer.open();
  assert.deepEqual(await payloadsOf(await Promise.all(kept)), [0, 1, 2, 3, 4, 5]);
  assert.deepEqual([requests.map(jobsIn), await countWaiting()], [[3, 1, 1, 1, 2], 8]);
});
