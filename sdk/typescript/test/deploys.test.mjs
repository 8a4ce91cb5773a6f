// An app beside other apps, and beside its own earlier versions.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { after, test } from 'node:test';

import { App, callHandler, Client } from 'campanile';
import { z } from 'zod';

import { collectWarnings, gate, ONCE, work } from './support/jobs.mjs';
import { startNode, waitFor } from './support/node.mjs';
import { problem, startProxy } from './support/proxy.mjs';

const node = await startNode();
after(node.stop);
const client = new Client(node.endpoint);
const YEARLY = { cron: '0 6 1 7 *' };
const stateOf = (name) =>
  client.getTask(name).then(
    ({ state }) => state,
    ({ code }) => code,
  );

/** Returns an app with these tasks, each of which returns its name. */
function appOf(name, tasks = {}, { queue = name, endpoint = node.endpoint } = {}) {
  const app = new App(endpoint, { name, queue });
  for (const [task, options] of Object.entries(tasks)) app.task(task, options, () => task);
  return app;
}

test("only force takes a named app's task, and an unnamed app's changes its queue with a warning", async (t) => {
  const warnings = collectWarnings(t);
  const tasks = { cleanup: YEARLY };
  const unnamed = appOf(undefined, tasks, { queue: 'first' });
  await unnamed.sync();
  assert.deepEqual(await appOf('shop', tasks).sync(), { cleanup: 'updated' });
  assert.match(warnings.pop(), /"cleanup" changes from the queue "first" to "shop".*name the apps/);
  assert.deepEqual(await unnamed.sync(), { cleanup: 'skipped' });
  assert.deepEqual(await appOf('billing', tasks).sync(), { cleanup: 'skipped' });
  assert.match(warnings.pop(), /app "shop".*app "billing".*force/);
  assert.deepEqual(await appOf('billing', tasks).sync({ force: true }), { cleanup: 'updated' });
  assert.deepEqual((await client.getTask('cleanup')).labels, {
    'campanile/app': 'true',
    'campanile/app-name': 'billing',
  });
});

test("a named app cannot enqueue to another app's task", async () => {
  await appOf('owner', { owned: {} }).sync();
  const task = appOf('other').task('owned', String);
  await assert.rejects(task.enqueue(1), { code: 'invalid_field' });
  await assert.rejects(task.enqueueMany([1]), { code: 'invalid_field' });
  assert.deepEqual((await client.listRuns('owned')).items, []);
});

test('sync reports the runs in an old queue, and moves them on request', async (t) => {
  await appOf('mover', { ship: {} }).sync();
  const { run } = await client.trigger('ship');
  const warnings = collectWarnings(t);
  const app = appOf('mover', { ship: { queue: 'freight' } });
  await app.sync();
  assert.match(warnings.pop(), /mover.*move: true/);
  await app.sync({ move: true });
  work(t, app);
  assert.equal((await client.waitForRun(run, { timeout: 60 })).output, 'ship');
});

test("a removed task is reported or paused, and a rollback undoes no person's pause", async (t) => {
  const old = appOf('pauser', { stays: {}, left: YEARLY, held: YEARLY, again: YEARLY });
  await old.sync();
  await appOf(undefined, { stray: YEARLY }, { queue: 'pauser' }).sync();
  await client.triggerMany('left', [{}, { delay: '1h' }]);
  await client.pauseTask('held');
  const warnings = collectWarnings(t);
  const app = appOf('pauser', { stays: {} });
  const states = () => Promise.all(['left', 'held', 'again', 'stray'].map(stateOf));
  assert.deepEqual(await app.sync(), { stays: 'unchanged' });
  assert.equal(warnings.length, 4);
  assert.match(warnings[2], /"left" is no longer in the code. It still fires, and 2 runs wait/);
  await Promise.all([app.sync({ removed: 'pause' }), app.sync({ removed: 'pause' })]);
  assert.deepEqual(await states(), ['paused', 'paused', 'paused', 'active']);
  await client.resumeTask('again');
  await client.pauseTask('again');
  await old.sync();
  assert.deepEqual(await states(), ['active', 'paused', 'paused', 'active']);
});

test('prune keeps a task with a delayed job, or with a dead letter in an earlier queue', async (t) => {
  collectWarnings(t);
  const first = appOf('pruner');
  const dead = first.task('dead', { queue: 'earlier', ...ONCE }, assert.fail);
  await first.sync();
  work(t, first);
  await assert.rejects((await dead.enqueue()).result());
  await appOf('pruner', { dead: {}, delayed: {}, idle: YEARLY }).sync();
  await client.trigger('delayed', 1, { delay: '1h' });
  await appOf('pruner', { kept: {} }).sync({ removed: 'prune' });
  assert.deepEqual(await Promise.all(['dead', 'delayed', 'idle'].map(stateOf)), ['paused', 'paused', 'task_not_found']);
});

test("prune pauses a task that the node will not delete, and gives the node's reason", async (t) => {
  await appOf('refuser', { unsettled: YEARLY }).sync();
  const refusal = { code: 'run_live', detail: 'it has 2 unsettled runs', retryable: false };
  const proxy = await startProxy(node.endpoint, ({ method }, forward) =>
    method === 'DELETE' ? { status: 409, body: JSON.stringify(refusal) } : forward(),
  );
  const warnings = collectWarnings(t);
  await appOf('refuser', { settled: {} }, proxy).sync({ removed: 'prune' });
  assert.equal(await stateOf('unsettled'), 'paused');
  assert.match(warnings.join('\n'), /^.*"unsettled".*leaves it paused.*: it has 2 unsettled runs$/);
});

test('a finished one-time task does not fire again, and is pruned once it has no work', async (t) => {
  const old = appOf('oneoff', { migrate: { schedules: [{ at: new Date(Date.now() + 1000) }] } });
  await old.sync();
  const [{ id }] = await waitFor('the run', async () => {
    const { items } = await client.listRuns('migrate');
    return items.length > 0 && items;
  });
  const warnings = collectWarnings(t);
  const app = appOf('oneoff', { migrated: {} });
  await app.sync({ removed: 'prune' });
  assert.match(warnings.pop(), /"migrate".*leaves it finished.*: it has live runs$/);
  await client.cancelRun(id);
  assert.deepEqual([await old.sync(), await stateOf('migrate')], [{ migrate: 'unchanged' }, 'finished']);
  assert.equal((await client.getTask('migrate')).tally.fired, 1);
  assert.deepEqual(
    warnings.filter((text) => text.includes('"migrate"')),
    [],
  );
  await app.sync({ removed: 'prune' });
  assert.equal(await stateOf('migrate'), 'task_not_found');
});

test('sync waits for as long as a write is refused as overloaded, and says so once', async (t) => {
  let rounds = 0;
  const proxy = await startProxy(node.endpoint, ({ method, url }, forward) => {
    if (url.endsWith('/tasks/reborn') && method === 'GET') rounds++;
    // A long Retry-After ends each call at once.
    const refusal = { ...problem(503, 'overloaded'), headers: { 'retry-after': '60' } };
    return method === 'PUT' && rounds <= 6 ? refusal : forward();
  });
  const warnings = collectWarnings(t);
  assert.deepEqual(await appOf('waiter', { reborn: {} }, proxy).sync(), { reborn: 'created' });
  assert.match(warnings.join('\n'), /^sync waits up to 10 minutes for the task "reborn": overloaded.*$/);
});

test("a former name stops firing, keeps its jobs, and passes on a person's pause", async (t) => {
  const timing = { ...YEARLY, jitter: '1s', remaining: 5, end_at: '2100-01-01T00:00:00Z' };
  const old = appOf('renamer', { digest: timing });
  await old.sync();
  await client.pauseTask('digest');
  const schedules = async () => (await client.getTask('digest')).schedules?.length ?? 0;
  await assert.rejects(appOf('renamer', { summary: { cron: 'wrong', formerNames: ['digest'] } }).sync());
  assert.equal(await schedules(), 1);
  const warnings = collectWarnings(t);
  const app = appOf('renamer', { summary: { ...timing, formerNames: ['digest', 'never-was'] } });
  assert.deepEqual(await app.sync({ removed: 'prune' }), { summary: 'created' });
  assert.deepEqual([await schedules(), await stateOf('summary'), warnings], [0, 'paused', []]);
  work(t, app);
  assert.equal((await client.waitForRun((await client.trigger('digest')).run)).output, 'summary');
  await old.sync();
  assert.equal(await schedules(), 1);
});

test('the rollback of a rename pauses the newer name, as its dry run says', async (t) => {
  const warnings = collectWarnings(t);
  const [old, app] = [{ early: YEARLY }, { late: { ...YEARLY, formerNames: ['early'] } }].map((code) =>
    appOf('back', code),
  );
  await old.sync();
  await app.sync();
  await old.sync({ dryRun: true });
  const expected = warnings.splice(0);
  assert.equal(await stateOf('late'), 'active');
  await old.sync();
  assert.deepEqual([await stateOf('late'), warnings], ['paused', expected]);
  await app.sync();
  assert.equal(await stateOf('late'), 'active');
});

test('a rename repeats no limited runs, and warns of an interval and of overlap', async (t) => {
  const warnings = collectWarnings(t);
  const timing = { schedules: [{ delay: '1ms' }], every: '24h', overlap: 'skip' };
  await appOf('limited', { launch: timing }).sync();
  await waitFor('the run', async () => (await client.getTask('launch')).tally.fired > 0);
  const app = appOf('limited', { liftoff: { ...timing, formerNames: ['launch'] } });
  await app.sync();
  await app.sync();
  assert.equal(await stateOf('liftoff'), 'paused');
  assert.match(
    warnings.filter((text) => text.includes('formerly')).join('\n'),
    /^.*created paused\n.*interval again\n.*overlap$/,
  );
});

test('sync reports a changed queue although its answer is lost', async (t) => {
  await appOf('loser', { parcel: {} }).sync();
  await client.trigger('parcel');
  let puts = 0;
  const lossy = await startProxy(node.endpoint, async ({ method }, forward) => {
    const response = await forward();
    return method === 'PUT' && ++puts === 1 ? undefined : response;
  });
  const warnings = collectWarnings(t);
  await appOf('loser', { parcel: { queue: 'post' } }, lossy).sync();
  assert.match(warnings.join('\n'), /^.*old queue "loser".*move: true.*$/);
});

test('a prune whose answer is lost has succeeded, and spares a new task of that name', async (t) => {
  const warnings = collectWarnings(t);
  const old = appOf('racer', { raced: {} });
  await old.sync();
  const lossy = await startProxy(node.endpoint, async ({ method }, forward) => {
    const response = await forward();
    if (method !== 'DELETE' || response.status !== 200) return response;
    await old.sync();
  });
  await appOf('racer', { remaining: {} }, lossy).sync({ removed: 'prune' });
  assert.equal(await stateOf('raced'), 'active');
  assert.match(warnings.at(-1), /"raced".*deletes it/);
});

test("a named app's worker leaves a run to the app that has its task", async (t) => {
  const [owner, other] = ['sender', 'biller'].map((name) => appOf(name, {}, { queue: 'common' }));
  const task = owner.task('send', () => 'owner');
  other.task('send', () => 'other');
  await owner.sync();
  const run = await task.enqueue();
  const errors = work(t, other);
  await waitFor('the refusal', () => errors.some((text) => text.includes('task "send" of the app "sender"')));
  work(t, owner);
  assert.equal(await run.result({ timeout: 60 }), 'owner');
});

test('sync refuses bad options, and only warns of a missing payload or a failed search', async (t) => {
  assert.throws(() => appOf('my shop'), /name must have 1 to 63/);
  assert.throws(() => appOf('a', { a: {}, b: { formerNames: ['a'] } }), /"a" is defined twice/);
  assert.throws(() => appOf('a', { b: { formerNames: 'a' } }), /list of names/);
  await assert.rejects(appOf(undefined, { a: {} }, { queue: 'a' }).sync({ removed: 'pause' }), /only a named app/);
  await assert.rejects(appOf('a').sync({ removed: 'prune' }), /no tasks/);
  await assert.rejects(appOf('a').sync({ removed: true }), /removed must be/);
  const proxy = await startProxy(node.endpoint, ({ url }, forward) =>
    url.includes('tasks?') ? problem(403, 'forbidden') : forward(),
  );
  const warnings = collectWarnings(t);
  const app = appOf('blind', {}, proxy);
  app.task('needy', YEARLY, ({ to }) => to);
  app.task('modest', YEARLY, async (_, job) => job.attempt);
  assert.deepEqual(await app.sync(), { needy: 'created', modest: 'created' });
  assert.match(warnings.join('\n'), /^.*"needy" takes a payload.*\nsync cannot look for tasks.*$/);
});

test("only a task's own schema makes a payload unreadable", async (t) => {
  // The node would otherwise wait for other workers.
  const proxy = await startProxy(node.endpoint, ({ body }, forward) =>
    forward({ body: body.replaceAll(',"unreadable":true', '') }),
  );
  const app = appOf('reader', {}, proxy);
  const inner = app.task('inner', { schema: z.number() }, String);
  app.task('outer', (payload) => callHandler(inner, payload));
  await app.sync();
  work(t, app);
  for (const [task, count] of [
    ['outer', 0],
    ['inner', 1],
  ]) {
    const run = await client.waitForRun((await client.trigger(task, 'text')).run);
    assert.deepEqual([run.state, run.attempts.length], ['failed', 1]);
    assert.match(run.stack, /the payload is invalid/);
    assert.equal(Math.sign(proxy.requests.filter(({ body }) => body.includes('"unreadable"')).length), count);
  }
});

test('a handler that saw a drain and returns is released, in an app or not', async () => {
  const app = appOf('drained');
  const stop = gate();
  const silent = await startProxy(node.endpoint, () => gate());
  const ways = {
    interrupted: ({ signal }) => fetch(silent.endpoint, { signal }).catch(() => 1),
    cancelled: (job) => stop.then(() => job.cancelled),
    aborted: ({ signal }) => stop.then(() => signal.aborted),
    listener: ({ signal }) => once(signal, 'abort').then(stop.open),
    combined: ({ signal }) => once(AbortSignal.any([signal]), 'abort').then(() => 1),
    unseen: (job) => job.cancelled || job.signal.aborted || stop.then(() => 'done'),
    async fetched({ signal }) {
      await fetch(`${node.endpoint}/readyz`, { signal: AbortSignal.any([signal]) });
      await (await fetch(`${node.endpoint}/readyz`, { signal, method: 'POST', body: '{}' })).text();
      hasFetched = true;
      await stop;
    },
  };
  let hasFetched = false;
  let started = 0;
  const handle = (way, job) => (started++, ways[way](job));
  const task = app.task('pages', handle);
  await app.sync();
  await client.putTask('bare', { queue: 'drained' });
  const ids = (await task.enqueueMany(Object.keys(ways))).map(({ id }) => id);
  ids.push((await client.trigger('bare')).run);
  const worker = app.worker({ signals: [], concurrency: 8, drainTimeout: 0 });
  const stopped = worker.task('bare', (job) => handle('cancelled', job)).run();
  await waitFor('the handlers', () => started === 8 && hasFetched);
  worker.drain();
  await stopped;
  const runs = await Promise.all(ids.map((id) => client.getRun(id)));
  assert.deepEqual(
    runs.map(({ state }) => state),
    [...Array(5).fill('pending'), 'succeeded', 'succeeded', 'pending'],
  );
});
