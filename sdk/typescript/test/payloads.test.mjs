// What `enqueue` does if the handler would get other jobs than the caller meant.
import assert from 'node:assert/strict';
import { after, test } from 'node:test';

import { App } from 'campanile';
import { z } from 'zod';
import { z as z3 } from 'zod/v3';

import { collectWarnings, work } from './support/jobs.mjs';
import { startNode } from './support/node.mjs';
import { startProxy } from './support/proxy.mjs';

const node = await startNode();
after(node.stop);
let tasks = 0;

async function taskOf(schema, { endpoint = node.endpoint, payload } = {}) {
  const name = `task-${++tasks}`;
  const app = new App(endpoint, { name, queue: name });
  const task = app.task(name, { schema, payload }, String);
  await app.sync();
  const stored = async () => (await app.client.listRuns(name)).items.map(({ id }) => id).reverse();
  return Object.assign(task, { app, stored });
}

class Charge {
  order = 7;
}
class Refund {
  order = 7;
}
const Order = z.object({ order: z.number() });
const Payment = z.union([Order.transform(() => new Charge()), Order.transform(() => new Refund())]);
const nestedUnion = (z) =>
  z.object({ all: z.array(z.union([z.object({}), z.object({ reason: z.string() })])).optional() });

test('enqueue refuses another member of a union, a masked secret and a value lost to an alias', async () => {
  for (const [schema, payload, message] of [
    [undefined, { text: '😀'.slice(0, 1) }, /half an emoji.*at "text"/],
    [undefined, { ['😀'.slice(1)]: 1 }, /half an emoji/],
    [Payment, new Refund(), /Refund loses its class.*union/],
    [nestedUnion(z), { all: [{}, { reason: 'broken' }] }, /at all.1.reason: .*union/],
    [nestedUnion(z3), { all: [{ reason: 'broken' }] }, /at all.0.reason: .*union/],
    [undefined, { login: [{ toJSON: () => '<redacted>' }] }, /at login.0: toJSON masks/],
    [undefined, { password: 'hunter2', toJSON: () => ({ password: '****' }) }, /at password: toJSON masks/],
    [
      z.object({ dryRun: z.boolean().default(false) }),
      { dryRun: true, toJSON: () => ({ dry_run: true }) },
      /"dryRun" as "dry_run"/,
    ],
  ]) {
    const task = await taskOf(schema);
    await assert.rejects(task.enqueue(payload), { name: 'TypeError', message });
    await assert.rejects(task.enqueueMany([payload]), { name: 'TypeError', message });
    assert.deepEqual(await task.stored(), []);
  }
});

test('enqueue warns once of a lesser loss, and never of a conversion', async (t) => {
  const warnings = collectWarnings(t);
  for (const [schema, payload, message] of [
    [undefined, { file: Buffer.from('hi') }, /at file: a Buffer arrives/],
    [undefined, [new Refund(), new Refund()], /Refund loses its class/],
    [undefined, [1, undefined], /at 1: undefined/],
    [undefined, { a: 1, b: 2, toJSON: () => ({ a: 1 }) }, /leaves out "b"/],
    [Order, { order: 1, note: 'x' }, /drops the field "note"/],
    [z.union([Order, z.unknown()]), { order: 1, note: 'x' }, /drops the field "note"/],
    [undefined, { at: new Date(), stars: '***', missing: undefined }],
    [Payment, new Charge()],
    [z.union([z.date(), z.string()]), new Date(), /Date arrives as text/],
    [
      z.object({ a: z.string(), b: z.string().or(z.date()).array() }),
      { a: new Date(), b: [new Date(), new Date()] },
      /at b.0: the Date/,
    ],
    [z.union([z.coerce.date(), z.string()]), new Date()],
    [z.number().nullable(), null],
    [Order.transform(({ order }) => ({ id: order })), { order: 1 }],
  ]) {
    const task = await taskOf(schema);
    await task.enqueueMany([payload, payload]);
    assert.equal(warnings.length, message ? 1 : 0, `${message}: ${warnings}`);
    if (message) assert.match(warnings.pop(), message);
  }
});

test('a list and a key of the wrong type are converted, reported or refused', async (t) => {
  const warnings = collectWarnings(t);
  const task = await taskOf();
  await assert.rejects(task.enqueueMany({ to: 1 }), /must be a list/);
  await assert.rejects(task.enqueue(1, { idempotencyKey: { order: 1 } }), /key must be a string/);
  const { id } = await task.enqueue(1, { idempotencyKey: 8812 });
  assert.equal((await task.enqueueMany([1], { each: () => ({ idempotencyKey: 8812 }) }))[0].id, id);
  await task.enqueueMany(new Map([['to', 1]]));
  assert.match(warnings.join(), /each entry of a Map/);
});

test("only a caller's key gives content keys, and not to a job with a key of its own", async () => {
  const proxy = await startProxy(node.endpoint, (_, forward) => forward());
  const task = await taskOf(undefined, proxy);
  const contentKeys = () =>
    proxy.requests.splice(0).flatMap(({ body }) => body.match(/(?<="content_key":")[^"]+/g) ?? []);
  const runs = await task.enqueueMany([1, 2, 3], {
    idempotencyKey: 'a',
    each: (n) => n === 3 && { idempotencyKey: 'own' },
  });
  assert.deepEqual(
    await task.stored(),
    runs.map(({ id }) => id),
  );
  assert.equal(contentKeys().length, 2);
  await task.enqueueMany(
    [
      { x: 1, y: 2 },
      { y: 2, x: 1 },
    ],
    { idempotencyKey: 'b' },
  );
  assert.match(contentKeys().join(), /^(\w{32}-\w{32})-0,\1-1$/);
  await task.enqueueMany([1]);
  assert.deepEqual(contentKeys(), []);
});

test("a null that would arrive as the task's own payload is refused or reported", async (t) => {
  const warnings = collectWarnings(t);
  const nullable = await taskOf(z.number().nullable(), { payload: 30 });
  await assert.rejects(nullable.enqueue(null), { name: 'TypeError', message: /task's own payload/ });
  const { id } = await nullable.enqueue();
  assert.deepEqual([await nullable.stored(), warnings], [[id], []]);
  for (const schema of [undefined, z.number()]) {
    await (await taskOf(schema, { payload: 30 })).enqueueMany([null, null]);
    assert.match(warnings.splice(0).join('\n'), /^.*null arrives as the task's own payload.*$/);
  }
});

test('a transform changes a payload once, even if it works in place', async (t) => {
  const task = await taskOf(
    z.any().transform((price) => (price.amount *= 100)),
    { payload: { amount: 2 } },
  );
  work(t, task.app);
  const runs = [await task.enqueue({ amount: 5 }), ...(await task.enqueueMany([{ amount: 7 }, undefined]))];
  assert.deepEqual(await Promise.all(runs.map((run) => run.result())), ['500', '700', '200']);
});

test('middleware and common options double no job of a repeated batch', async () => {
  const task = await taskOf();
  task.app.aroundEnqueue(({ jobs }, next) => {
    for (const job of jobs) job.labels.request = job.payload.request = crypto.randomUUID();
    return next();
  });
  const ids = async (payloads, options) => (await task.enqueueMany(payloads, options)).map(({ id }) => id);
  const [a, b] = await ids([{ a: 1 }, { b: 1 }], { idempotencyKey: 'news', delay: 60 });
  assert.deepEqual(await ids([{ b: 1 }, { a: 1 }], { idempotencyKey: 'news', delay: 59 }), [b, a]);
  const sendTo = (...users) =>
    ids([{}, {}], { idempotencyKey: 'greetings', each: (_, index) => ({ labels: { user: users[index] } }) });
  const [ann, bo] = await sendTo('ann', 'bo');
  assert.deepEqual(await sendTo('bo', 'ann'), [bo, ann]);
});
