// When the result of an attempt or of a step is sent again, and when it is given up.
import assert from 'node:assert/strict';
import { after, test } from 'node:test';

import { CampanileError } from 'campanile';

import { Lease } from '../dist/worker/lease.js';
import { now } from '../dist/worker/messages.js';
import { AnswerTimeout, fateAfter } from '../dist/worker/resending.js';
import { createQueue } from './support/jobs.mjs';
import { startNode } from './support/node.mjs';
import { startProxy } from './support/proxy.mjs';

const node = await startNode();
after(node.stop);

const ofProxy = (status) => new CampanileError('invalid_response', '', { status });
const ofNode = (status, retryable = false) => new CampanileError('code', '', { status, problem: { retryable } });
const renewed = (secondsAgo) => new Lease(0, {}, undefined, 0, now() - secondsAgo * 1000, 30_000);

test('a result is given up only if a node refuses it, its body is rejected, or its lease has ended', () => {
  const fates = {
    resend: [...[200, 302, 403, 404, 408, 502].map(ofProxy), ofNode(401), ofNode(429), ofNode(500), ofNode(409, true)],
    rejected: [ofProxy(413), ofNode(400), ofNode(422), new TypeError()],
    refused: [ofNode(403), ofNode(404)],
  };
  for (const [fate, errors] of Object.entries(fates)) {
    for (const error of errors) assert.equal(fateAfter(error, renewed(0), false), fate, String(error.status));
  }
  const fateOf = (secondsAgo, isDraining) => fateAfter(ofProxy(404), renewed(secondsAgo), isDraining);
  assert.deepEqual([fateOf(31, false), fateOf(31, true), fateOf(91, false)], ['resend', 'late', 'late']);
});

test('a result first waits 2 s for its answer, and longer if it is large or the cluster is slow', async (t) => {
  let time = 0n;
  t.mock.method(process.hrtime, 'bigint', () => time);
  const timeout = new AnswerTimeout(30_000);
  const given = [];
  const call = (tookMs, isAnswered) =>
    timeout.call(0, async (seconds) => {
      given.push(seconds);
      time += BigInt(tookMs) * 1_000_000n;
      if (!isAnswered) throw new Error('no answer');
    });
  for (const tookMs of [2000, 1, 4000, 8000]) await assert.rejects(call(tookMs, false));
  for (const tookMs of [3000, 1, 1]) await call(tookMs, true);
  assert.deepEqual([...given, timeout.seconds(500_000)], [2, 4, 4, 8, 10, 6, 2, 12]);
});

test('a result that a firewall forbids holds back no other', async (t) => {
  const queue = await createQueue(t, node.endpoint, { durable: {} });
  let forbids = true;
  const proxy = await startProxy(node.endpoint, ({ url, body }, forward) =>
    forbids && body.includes(url.endsWith('/steps') ? '"bad step"' : '"bad output"') ? { status: 403 } : forward(),
  );
  const [first, second, good] = await Promise.all(
    ['bad step', 'bad output', 'good'].map((text) => queue.trigger(text)),
  );
  const handler = ({ payload, steps }) => steps.run('echo', () => payload);
  const register = (worker) => worker.default(handler, { durable: true });
  queue.work(undefined, { endpoints: proxy.endpoint, concurrency: 3, register });
  await queue.reach(good, 'succeeded');
  await queue.reach(await queue.trigger('good'), 'succeeded');
  forbids = false;
  for (const id of [first, second]) assert.equal((await queue.reach(id, 'succeeded')).attempt, 1);
});
