// An app beside other apps, and beside its own earlier versions.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { after, test } from 'node:test';

import { App, callHandler, Client } from 'campanile';
import { z } from 'zod';

import { collectWarnings, gate, work } from './support/jobs.mjs';
import { startNode, waitFor } from './support/node.mjs';
import { problem, startProxy } from './support/proxy.mjs';

const node = await startNode();
after(node.stop);
const client = new Client(node.endpoint);
const YEARLY = { cron: '0 6 1 7 *' };

/** Returns an app with these tasks, each of which returns its name. */
function appOf(name, tasks = {}, { queue = name, endpoint = node.endpoint } = {}) {
  const app = new App(endpoint, { name, queue });
  for (const [task, options] of Object.entries(tasks)) app.task(task, options, () => task);
  return app;
}

test("a named app cannot enqueue to another app's task", async () => {
  await appOf('owner', { owned: {} }).sync();
  const task = appOf('other').task('owned', String);
  await assert.rejects(task.enqueue(1), { code: 'invalid_field' });
  await assert.rejects(task.enqueueMany([1]), { code: 'invalid_field' });
  assert.deepEqual((await client.listRuns('owned')).items, []);
});

test("sync returns the node's changes and prints its warnings, also after a lost answer", async (t) => {
  await client.putTask('manual', { queue: 'manual' });
  const lossy = await startProxy(node.endpoint, async (_, forward) => {
    const response = await forward();
    return lossy.requests.length > 1 ? response : undefined;
  });
  const warnings = collectWarnings(t);
  const app = appOf('loser', { parcel: {}, manual: {} }, lossy);
  assert.deepEqual(await app.sync(), { parcel: 'unchanged', manual: 'skipped' });
  assert.match(warnings.join('\n'), /^sync skips the task "manual".*$/);
});

test("an unnamed app's sync looks for removed tasks in the app's own queue", async (t) => {
  await appOf(undefined, { stray: {} }, { queue: 'home' }).sync();
  const warnings = collectWarnings(t);
  await appOf(undefined, { abroad: { queue: 'away' } }, { queue: 'home' }).sync();
  assert.match(warnings.join('\n'), /^.*"stray" is no longer in the code.*$/);
});

test('sync waits for as long as it is refused as overloaded, and says so once', async (t) => {
  // A long Retry-After ends each call at once.
  const refusal = { ...problem(503, 'overloaded'), headers: { 'retry-after': '600' } };
  const proxy = await startProxy(node.endpoint, (_, forward) => (proxy.requests.length <= 2 ? refusal : forward()));
  const warnings = collectWarnings(t);
  assert.deepEqual(await appOf('waiter', { reborn: {} }, proxy).sync(), { reborn: 'created' });
  assert.match(warnings.join('\n'), /^sync waits up to 10 minutes for the cluster: overloaded.*$/);
});

test('sync asks for an upgrade of a node that lacks its route', async () => {
  for (const refusal of [problem(404, 'not_found'), problem(405, 'method_not_allowed')]) {
    const old = await startProxy(node.endpoint, () => refusal);
    await assert.rejects(appOf('early', {}, old).sync(), { name: 'CampanileError', message: /upgrade the nodes/ });
  }
  const misplaced = new App(node.endpoint, { queue: 'early', namespace: 'missing' });
  await assert.rejects(misplaced.sync(), { code: 'namespace_not_found', message: /^(?!.*upgrade)/ });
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

test('sync refuses bad options, and only warns of a missing payload', async (t) => {
  assert.throws(() => appOf('my shop'), /name must have 1 to 63/);
  assert.throws(() => appOf('a', { a: {}, b: { formerNames: ['a'] } }), /"a" is defined twice/);
  assert.throws(() => appOf('a', { b: { formerNames: 'a' } }), /list of names/);
  await assert.rejects(appOf(undefined, { a: {} }, { queue: 'a' }).sync({ removed: 'pause' }), /only a named app/);
  await assert.rejects(appOf('a').sync({ removed: 'prune' }), /no tasks/);
  await assert.rejects(appOf('a').sync({ removed: true }), /removed must be/);
  const warnings = collectWarnings(t);
  const app = appOf('forgetful');
  app.task('needy', YEARLY, ({ to }) => to);
  app.task('modest', YEARLY, async (_, job) => job.attempt);
  assert.deepEqual(await app.sync(), { needy: 'created', modest: 'created' });
  assert.match(warnings.join('\n'), /^.*"needy" takes a payload.*$/);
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
