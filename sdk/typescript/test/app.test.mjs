// `App`: typed tasks, their sync, their jobs, and the test helper.
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { after, test } from 'node:test';
import { fileURLToPath } from 'node:url';

import { App, BatchError, callHandler, Client, PermanentError, RunFailedError } from 'campanile';
import { z } from 'zod';

import { aborted, collectWarnings, gate, ONCE, work } from './support/jobs.mjs';
import { startNode, waitFor } from './support/node.mjs';
import { startProxy } from './support/proxy.mjs';

const node = await startNode();
after(node.stop);

const Order = z.object({ id: z.number(), placed: z.coerce.date() });
const order = { id: 1, placed: new Date('2026-01-02') };
let queues = 0;
const createApp = () => new App(node.endpoint, { queue: `app${++queues}` });

test('a wrong field of a payload, a result or an option fails tsc', () => {
  const flags = ['--ignoreConfig', '--noEmit', '--strict', '--module', 'nodenext', '--types', 'node', '--skipLibCheck'];
  const cwd = fileURLToPath(new URL('..', import.meta.url));
  const { stdout, status } = spawnSync('node_modules/.bin/tsc', [...flags, 'test/support/types.ts'], { cwd });
  assert.deepEqual([String(stdout), status], ['', 0]);
});

test('a job goes from enqueue through its handler to its result, converted by the schemas', async (t) => {
  const app = createApp();
  const options = { schema: Order, resultSchema: z.object({ due: z.coerce.date(), attempt: z.number() }) };
  const bill = app.task('bill', options, ({ placed }, { attempt }) => ({
    due: new Date(placed.getTime() + 1),
    attempt,
  }));
  const ping = app.task('ping', { queue: 'elsewhere' }, () => undefined);
  await app.sync();
  work(t, app);
  const { id } = await bill.enqueue(order);
  assert.deepEqual(await bill.run(id).result(), { due: new Date('2026-01-02T00:00:00.001Z'), attempt: 1 });
  assert.equal(await (await ping.enqueue()).result(), null);
});

test('an invalid payload is refused by enqueue, and is a dead letter if it arrives another way', async (t) => {
  const app = createApp();
  const strict = app.task('strict', { schema: z.object({ at: z.date() }), ...ONCE }, assert.fail);
  await app.sync();
  await assert.rejects(strict.enqueue({ at: new Date() }), /payload for task "strict" is invalid: at: .*string/);
  await assert.rejects(strict.enqueueMany([{ at: new Map() }]), /at index 0 is invalid: a Map is not JSON/);
  await assert.rejects(strict.enqueueMany('abc'), /must be a list/);
  assert.deepEqual((await app.client.listRuns('strict')).items, []);
  work(t, app);
  const error = await strict
    .run((await app.client.trigger('strict', {})).run)
    .result()
    .catch((error) => error);
  assert.ok(error instanceof RunFailedError);
  assert.match(error.message, /ended as failed: the payload is invalid: at: /);
  assert.equal(error.run.attempts.length, 1);
});

test("a job without a payload gets its task's, in a cluster and in a test", async (t) => {
  const app = createApp();
  const double = app.task('double', { schema: z.number(), payload: 21 }, (n) => n * 2);
  await app.sync();
  work(t, app);
  assert.deepEqual([await (await double.enqueue()).result(), await callHandler(double)], [42, 42]);
});

test('a run says whether the dedup key of its job was taken', async () => {
  const app = createApp();
  const index = app.task('index', { dedup: { key: 'index-{{ payload.id }}', ttl: { minutes: 10 } } }, String);
  await app.sync();
  const runs = [await index.enqueue({ id: 1 }), ...(await index.enqueueMany([{ id: 1 }, { id: 2 }]))];
  assert.deepEqual(
    runs.map(({ deduplicated }) => deduplicated),
    [false, true, false],
  );
  assert.equal(runs[1].id, runs[0].id);
});

test('a run says that its key is repeated, with a warning if nothing will run', async (t) => {
  const app = createApp();
  const nudge = app.task('nudge', String);
  await app.sync();
  const warnings = collectWarnings(t);
  const enqueue = () => nudge.enqueue(1, { idempotencyKey: 'one' });
  const enqueueMany = () => nudge.enqueueMany([1, 2], { idempotencyKey: 'many' });
  const shown = ({ repeated, state }) => [repeated, state];
  const first = await enqueue();
  assert.deepEqual([shown(first), shown(await enqueue()), warnings], [[false, undefined], [true, 'pending'], []]);
  await first.cancel();
  assert.deepEqual(shown(await enqueue()), [true, 'cancelled']);
  assert.match(warnings.pop(), new RegExp(`nothing new will run .* run ${first.id}, which has ended as cancelled`));
  const [, second] = await enqueueMany();
  await second.cancel();
  assert.deepEqual((await enqueueMany()).map(shown), [
    [true, 'pending'],
    [true, 'cancelled'],
  ]);
  assert.match(warnings.join('\n'), new RegExp(`^.* a job of task "nudge".* run ${second.id},.*$`));
});

test("the client's own resend is repeated, and gives no warning", async (t) => {
  const { client } = createApp();
  await client.putTask('resent', { queue: 'resent' });
  const lossy = await startProxy(node.endpoint, async (_, forward) => {
    const response = await forward();
    if (lossy.requests.length > 1) return response;
    await client.cancelRun(JSON.parse(response.body).run);
  });
  const warnings = collectWarnings(t);
  const { repeated, state } = await new Client(lossy.endpoint).trigger('resent');
  assert.deepEqual([repeated, state, warnings], [true, 'cancelled', []]);
});

test("every delayed job reaches its task's handler, also beside others with the same time", async (t) => {
  const app = createApp();
  const remind = app.task('remind', (name, { occurrence, scheduledAt }) => ({ name, occurrence, scheduledAt }));
  await app.sync();
  work(t, app);
  const names = ['ann', 'bob', 'cy'];
  const at = new Date(Date.now() + 1000);
  const results = await Promise.all(names.map(async (name) => (await remind.enqueue(name, { at })).result()));
  assert.deepEqual(
    results.map(({ name }) => name),
    names,
  );
  assert.equal(new Set(results.map(({ occurrence }) => occurrence)).size, 3);
  assert.ok(results.every(({ scheduledAt }) => new Date(scheduledAt) >= at));
});

test('a delayed job can be rescheduled or cancelled', async (t) => {
  const app = createApp();
  const echo = app.task('echo', (payload) => payload);
  await app.sync();
  work(t, app);
  const [moved, cancelled] = await echo.enqueueMany([false, 'b'], { delay: { hours: 1 } });
  await assert.rejects(moved.result({ timeout: 0 }), { code: 'wait_timeout' });
  await cancelled.cancel();
  await assert.rejects(cancelled.result(), /ended as cancelled/);
  await moved.reschedule({ at: new Date() });
  assert.equal(await moved.result(), false);
});

test('enqueueMany gives each job its own options, and returns the accepted runs with an error', async () => {
  const app = createApp();
  const ship = app.task('ship', (id) => id);
  await app.sync();
  const at = new Date(Date.now() + 7_200_000);
  const each = (id) => ({ idempotencyKey: `ship-${id}`, labels: { order: `${id}` }, ...(id === 2 && { at }) });
  const options = { delay: '1h', priority: 5, labels: { shop: 'eu' }, each };
  const runs = await ship.enqueueMany(new Set([1, 2]), options);
  const [first, second] = await Promise.all(runs.map(({ id }) => app.client.getRun(id)));
  assert.deepEqual([first.payload, first.delayed, first.priority], [1, true, 5]);
  assert.deepEqual([second.due_at, second.labels], [at.toISOString(), { order: '2', shop: 'eu' }]);

  const error = await ship
    .enqueueMany([1, 'x'.repeat(600_000)], { ...options, each: (id) => each(id.length ?? id) })
    .catch((error) => error);
  assert.ok(error instanceof BatchError);
  assert.deepEqual([(await error.results[0].cancel()).id, error.results[1].code], [runs[0].id, 'limit_exceeded']);
});

test("sync writes a definition's short forms and times as the API takes them", async () => {
  const app = createApp();
  const options = { cron: '0 6 1 1 *', timeZone: 'Asia/Tokyo', timeout: 90, retry: { initial: { seconds: 5 } } };
  app.task('report', { ...options, payload: { timeout: 90 } }, String);
  assert.deepEqual(await app.sync(), { report: 'created' });
  const { schedules, timeout, retry, payload } = await app.client.getTask('report');
  assert.deepEqual([schedules[0].time_zone, timeout, retry.initial], ['Asia/Tokyo', '90s', '5s']);
  assert.deepEqual(payload, { timeout: 90 });
});

test("an app's task does not take a workflow's step of the same name", async (t) => {
  const app = createApp();
  app.task('notify', { queue: 'shared' }, assert.fail);
  const steps = { notify: { target: { queue: { name: 'shared' } } } };
  await app.client.putTask('signup', { target: { workflow: { steps } } });
  await app.client.trigger('signup');
  const errors = work(t, app);
  assert.match(await waitFor('the report', () => errors[0]), /no handler for step "notify" of workflow "signup"/);
});

test("fairKey is the short form of the queue's fair key", async () => {
  const app = createApp();
  const fairKey = '{{ payload.tenant }}';
  app.task('fair', { fairKey }, String);
  await app.sync();
  assert.equal((await app.client.getTask('fair')).target.queue.fair_key, fairKey);
  assert.throws(() => app.task('a', { fairKey, target: { queue: { name: 'a' } } }, String), /fairKey needs queue/);
});

test('bad definitions are rejected', async () => {
  assert.throws(() => new App(node.endpoint), /needs a queue/);
  const app = createApp();
  app.task('nightly', { schema: Order, cron: '0 0 * * *' }, String);
  assert.throws(() => app.task('nightly', String), /defined twice/);
  assert.throws(() => app.task('a', {}), /is not a function/);
  assert.throws(() => app.task('a', async function* () {}), /is a generator function/);
  assert.throws(() => app.task('a', { schema: {} }, String), /does not implement Standard Schema/);
  assert.throws(() => app.task('a', { target: { http: { url: node.endpoint } } }, String), /must be a queue/);
  assert.throws(() => app.task('a', { delay: '1h' }, String), /options of enqueue/);
  await assert.rejects(app.sync(), /the payload for the scheduled runs of task "nightly" is invalid/);
});

test('callHandler calls a handler as a worker would, without a cluster', async () => {
  const proxy = await startProxy(node.endpoint, () => undefined);
  const app = new App(proxy.endpoint, { queue: 'unused' });
  const task = app.task('a', { schema: Order }, async ({ placed }, job) => {
    await job.saveCheckpoint({ placed });
    return { placed, task: job.task, attempt: job.attempt, cancelled: job.cancelled };
  });
  const saved = [];
  const fields = { attempt: 3, signal: AbortSignal.abort(), saveCheckpoint: (checkpoint) => saved.push(checkpoint) };
  const placed = order.placed.toISOString();
  assert.deepEqual(await callHandler(task, order, fields), { placed, task: 'a', attempt: 3, cancelled: true });
  assert.deepEqual(saved, [{ placed }]);
  await assert.rejects(callHandler(task, { id: 'one' }), PermanentError);
  assert.equal(await callHandler((job) => typeof job.payload, new Date()), 'string');
  await assert.rejects(
    callHandler(() => new Set()),
    /a Set is not JSON/,
  );
  assert.deepEqual(proxy.requests, []);
});

test('queues take turns by weight, and without weights the worker logs the order that it found', async (t) => {
  const warnings = collectWarnings(t);
  const app = createApp();
  const order = [];
  // A last attempt is not claimed ahead, so each turn has one run.
  const retry = { max_attempts: 1 };
  const tasks = ['bulk', 'urgent'].map((queue) => app.task(queue, { queue, retry }, () => order.push(queue)));
  await app.sync();
  for (const task of tasks) await task.enqueueMany(Array(12).fill(1));
  work(t, app, { weights: { urgent: 3 } });
  await waitFor('the jobs', () => order.length === 24);
  const bulk = order.slice(0, 12).filter((queue) => queue === 'bulk').length;
  assert.ok(bulk >= 2 && bulk <= 4, String(order));
  app.worker();
  assert.match(warnings.join('\n'), /^.*order of preference: bulk, urgent.*$/);
  for (const weights of [{ bulk: 0 }, { bulk: 1.5 }, { blk: 1 }, [1]])
    assert.throws(() => app.worker({ weights }), /weight/);
});

test('a handler that reaches its timeout is told so, and does not succeed by returning', async (t) => {
  const app = createApp();
  const told = gate();
  const slow = app.task('slow', { timeout: 3, ...ONCE }, (_, { signal }) =>
    aborted(signal).then(() => told.open(signal.reason)),
  );
  await app.sync();
  const errors = work(t, app);
  await assert.rejects((await slow.enqueue()).result(), RunFailedError);
  assert.match((await told).message, /reached its timeout, after about \d+ s/);
  assert.match(
    await waitFor('the report', () => errors[0]),
    /"slow"\) failed for good: the attempt has reached its timeout/,
  );
});
