// Waits, calls and heartbeats through outages, impatient proxies and slow DNS.
import assert from 'node:assert/strict';
import dns from 'node:dns';
import { after, test } from 'node:test';
import { setImmediate } from 'node:timers/promises';
import { promisify } from 'node:util';

import { Client } from 'campanile';

import { lookup } from '../dist/http/addresses.js';
import { collectWarnings, createQueue, gate } from './support/jobs.mjs';
import { startNode } from './support/node.mjs';
import { problem, startProxy } from './support/proxy.mjs';

const node = await startNode();
after(node.stop);

/** Starts a proxy that gives these responses before it forwards requests. */
const failing = (...responses) =>
  startProxy(node.endpoint, (_, forward) => (responses.length > 0 ? responses.shift() : forward()));

test("a wait and a call with the user's timeout outlast six back-offs, and the wait logs once", async (t) => {
  const queue = await createQueue(t, node.endpoint);
  const id = await queue.trigger();
  await queue.client.cancelRun(id);
  const warnings = collectWarnings(t);
  const outage = [
    undefined,
    { status: 502 },
    { status: 503 },
    { status: 504 },
    ...Array(3).fill(problem(503, 'no_leader')),
  ];
  const connect = async (options) => new Client((await failing(...outage)).endpoint, options);
  const waiting = await connect();
  const patient = await connect({ timeout: 120 });
  const usual = await connect();
  const results = await Promise.all([
    waiting.waitForRun(id),
    patient.getRun(id),
    usual.getRun(id).catch((error) => error),
  ]);
  assert.deepEqual(
    results.map(({ state, code }) => state ?? code),
    ['cancelled', 'cancelled', 'no_leader'],
  );
  assert.match(warnings.join('\n'), /^the cluster is unavailable.*$/);
});

test('a wait shortens its polls after a 504 or a cut, and ends at a final error or its timeout', async (t) => {
  const id = await (await createQueue(t, node.endpoint)).trigger();
  const warnings = collectWarnings(t);
  for (const cut of [{ status: 504 }, undefined]) {
    const waits = [];
    const proxy = await startProxy(node.endpoint, ({ url }, forward) => {
      if (!url.includes('wait=')) return forward();
      return waits.push(parseInt(url.split('wait=')[1])) === 1 ? cut : problem(403, 'forbidden');
    });
    await assert.rejects(new Client(proxy.endpoint).waitForRun(id), { code: 'forbidden' });
    assert.ok(waits[1] <= waits[0] / 2, String(waits));
  }
  assert.deepEqual(warnings, []);
  const down = await startProxy(node.endpoint, () => problem(503, 'no_leader'));
  await assert.rejects(new Client(down.endpoint).waitForRun(id, { timeout: 0.1 }), {
    code: 'wait_timeout',
    detail: /no_leader/,
  });
});

test('a slow or failed lookup gives the last good address, and a late answer counts', async (t) => {
  let answer;
  t.mock.method(dns.promises, 'lookup', async () => [{ address: await answer(), family: 4 }]);
  const resolve = async (next) => {
    await setImmediate();
    answer = next;
    return promisify(lookup)('node.test', {});
  };
  await assert.rejects(resolve(assert.fail));
  assert.equal(await resolve(() => '127.0.0.1'), '127.0.0.1');
  const slow = gate();
  assert.equal(await resolve(() => slow), '127.0.0.1');
  slow.open('127.0.0.2');
  assert.equal(await resolve(assert.fail), '127.0.0.2');
  assert.equal(await resolve(() => '127.0.0.3'), '127.0.0.3');
});
