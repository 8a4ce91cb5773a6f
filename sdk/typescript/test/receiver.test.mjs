import assert from 'node:assert/strict';
import { createHmac } from 'node:crypto';
import { test } from 'node:test';

import { FencingGuard, SignatureError, StaleTokenError, verifyWebhook } from 'campanile';

import { seededKey } from './support/seed.mjs';

const key = seededKey('current');
const otherKey = seededKey('other');
const [secret, otherSecret] = [key, otherKey].map((bytes) => `whsec_${bytes.toString('base64')}`);
const BODY = '{"name":"ü"}';

function signedHeaders({ body = BODY, age = 0, keys = [key] } = {}) {
  const timestamp = String(Math.floor(Date.now() / 1000) - age);
  const sign = (bytes) => `v1,${createHmac('sha256', bytes).update(`w1.${timestamp}.${body}`).digest('base64')}`;
  return {
    'Webhook-Id': 'w1',
    'webhook-timestamp': timestamp,
    'webhook-signature': keys.map(sign).join(' '),
    'campanile-run-id': 'r7',
    'campanile-task': 'invoice',
    'campanile-attempt': '2',
    'campanile-fencing-token': '99',
  };
}

test('a signed webhook is accepted in every form of headers and body, and during a change of secrets', async () => {
  const fields = { id: 'w1', runId: 'r7', task: 'invoice', attempt: 2, fencingToken: 99, traceparent: undefined };
  const expected = { ...fields, payload: { name: 'ü' } };
  assert.deepEqual(await verifyWebhook(signedHeaders(), BODY, secret), expected);
  assert.deepEqual(await verifyWebhook(new Headers(signedHeaders()), Buffer.from(BODY), secret), expected);
  assert.deepEqual(await verifyWebhook(signedHeaders({ keys: [otherKey, key] }), BODY, secret), expected);
  assert.deepEqual(await verifyWebhook(signedHeaders(), BODY, [otherSecret, secret]), expected);
  assert.deepEqual(await verifyWebhook(signedHeaders({ age: 900 }), BODY, secret, { tolerance: 3600 }), expected);
  assert.equal((await verifyWebhook(signedHeaders({ body: '' }), undefined, secret)).payload, null);
});

test('a changed, old or unsigned webhook is rejected', async () => {
  for (const headers of [
    signedHeaders({ body: '{}' }),
    signedHeaders({ keys: [otherKey] }),
    signedHeaders({ keys: [] }),
    signedHeaders({ age: 900 }),
    signedHeaders({ age: -900 }),
    { ...signedHeaders(), 'Webhook-Id': 'w2' },
    { ...signedHeaders(), 'webhook-signature': 'v1,%%% v1, v2,AAAA' },
    { ...signedHeaders(), 'campanile-fencing-token': 'NaN' },
    {},
  ]) {
    await assert.rejects(verifyWebhook(headers, BODY, secret), SignatureError, JSON.stringify(headers));
  }
});

test("a receiver's own mistakes are not blamed on the request", async () => {
  for (const secrets of [undefined, [], 'whsec_', 'password']) {
    await assert.rejects(verifyWebhook(signedHeaders(), BODY, secrets), { name: 'TypeError', message: /secret/ });
  }
  await assert.rejects(verifyWebhook(signedHeaders(), JSON.parse(BODY), secret), /not parsed JSON/);
});

test('the guard rejects a lower token of the same run, and forgets the run that it saw longest ago', () => {
  const guard = new FencingGuard(2);
  guard.check('r1', 5);
  guard.check('r2', 3);
  guard.check('r1', 5);
  guard.check('r3', 1);
  assert.throws(() => guard.check('r1', 4), StaleTokenError);
  assert.doesNotThrow(() => guard.check('r2', 2));
  assert.throws(() => guard.check('r1', '9'), RangeError);
});
