// The schedules that a program makes for its customers.
import assert from 'node:assert/strict';
import { after, test } from 'node:test';

import { App, Client } from 'campanile';
import { z } from 'zod';

import { collectWarnings, gate, ONCE, work } from './support/jobs.mjs';
import { startNode, waitFor } from './support/node.mjs';
import { startProxy } from './support/proxy.mjs';

const node = await startNode();
after(node.stop);
const client = new Client(node.endpoint);
const YEARLY = { cron: '0 6 1 7 *' };
const EVERY_SECOND = { cron: '* * * * * *' };

/** Returns a synced app with a task of the same name. */
async function createApp(name, options = {}, handler = String, endpoint = node.endpoint) {
  const app = new App(endpoint, { name, queue: name });
  const task = app.task(name, options, handler);
  await app.sync();
  return { app, task };
}

test("each occurrence runs the task's handler once, with its labels and retries, also across a replacement", async (t) => {
  const done = [];
  const options = {
    schema: z.object({ text: z.string() }),
    retry: { initial: '10ms' },
    catch_up: { policy: 'fire_all' },
  };
  const { app, task } = await createApp('report', options, ({ text }, { attempt, labels, workflow }) => {
    assert.equal(attempt, 2);
    done.push({ text, labels, run: workflow.run });
  });
  app.aroundEnqueue((call, next) => {
    for (const job of call.jobs) job.labels.tenant = 'acme';
    return next();
  });
  const texts = ['{{ payload.id }} ${HOME} 1 + 1', 'payload.text'];
  work(t, app);
  for (const text of texts) {
    await task.schedule('acme', { text }, { ...EVERY_SECOND, labels: { plan: 'gold' } });
    await waitFor('a run', () => done.some((job) => job.text === text));
  }
  await task.schedule('acme', { text: 'later' }, YEARLY);
  const { items } = await client.listRuns('report/schedules/acme', { limit: 1000 });
  for (const { id } of items) assert.equal((await client.waitForRun(id)).state, 'succeeded');
  assert.deepEqual(done.map(({ run }) => run).sort(), items.map(({ id }) => id).sort());
  const times = items.map(({ scheduled_at }) => Date.parse(scheduled_at)).sort();
  assert.deepEqual(
    times,
    times.map((_, index) => times[0] + index * 1000),
  );
  for (const { labels } of done) assert.deepEqual(labels, { plan: 'gold', tenant: 'acme' });
});

test('another app cannot remove a schedule', async () => {
  const { task } = await createApp('owned');
  await task.schedule('acme', 1, YEARLY);
  const { labels } = await client.getTask('owned/schedules/acme');
  assert.deepEqual(labels, { 'campanile/schedule-of': 'owned', 'campanile/schedule-app': 'owned' });
  for (const name of ['blog', undefined]) {
    const namesake = new App(node.endpoint, { name, queue: 'blog' }).task('owned', String);
    await assert.rejects(namesake.unschedule('acme'), /belongs to the app "owned"/);
  }
  assert.equal(await task.unschedule('acme'), true);
});

test('schedules are listed over all pages, and removed once, also after a lost answer', async () => {
  let hasLost = false;
  const proxy = await startProxy(node.endpoint, async ({ method, url }, forward) => {
    const response = await forward({ url: url.replace('limit=1000', 'limit=2') });
    if (method !== 'DELETE' || hasLost) return response;
    hasLost = true;
  });
  const { task } = await createApp('digest', { payload: 'usual' }, String, proxy.endpoint);
  await client.putTask('digest/schedules/other', { queue: 'other', ...YEARLY });
  await task.schedule('a', { to: 'ann' }, { cron: YEARLY.cron, timeZone: 'Asia/Tokyo' });
  for (const id of ['b', 'c:1']) await task.schedule(id, undefined, YEARLY);
  const listed = await task.schedules();
  assert.deepEqual(
    listed.map(({ id, cron, timeZone, payload, next }) => [
      id,
      cron,
      timeZone,
      payload,
      next.toISOString().slice(5, 16),
    ]),
    [
      ['a', YEARLY.cron, 'Asia/Tokyo', { to: 'ann' }, '06-30T21:00'],
      ['b', YEARLY.cron, 'UTC', 'usual', '07-01T06:00'],
      ['c:1', YEARLY.cron, 'UTC', 'usual', '07-01T06:00'],
    ],
  );
  const removed = [];
  for (const id of ['a', 'a', 'b', 'other']) removed.push(await task.unschedule(id));
  assert.deepEqual([removed, await task.schedules()], [[true, false, true, false], listed.slice(2)]);
});

test('a removed schedule lets its run finish, also if it has work in doubt', async (t) => {
  const started = gate();
  const finish = gate();
  const { app, task } = await createApp('slow', ONCE, (payload, job) =>
    payload === 'unusable' ? NaN : (started.open(job), finish),
  );
  work(t, app, { concurrency: 100 });
  await task.schedule('a', 'unusable', EVERY_SECOND);
  await waitFor('a failure', async () => (await client.listRuns('slow/schedules/a', { state: 'failed' })).items[0]);
  await task.schedule('a', 'slow', EVERY_SECOND);
  const { workflow } = await started;
  assert.deepEqual([await task.unschedule('a'), await task.unschedule('a'), await task.schedules()], [true, false, []]);
  finish.open();
  assert.equal((await client.waitForRun(workflow.run)).state, 'succeeded');
  const left = await client.getTask('slow/schedules/a').catch(({ code }) => assert.equal(code, 'task_not_found'));
  assert.equal(left?.next ?? null, null);
});

test('a deploy prunes neither a schedule nor its task, and a rename keeps it', async (t) => {
  const { task } = await createApp('weekly');
  await task.schedule('a', 1, YEARLY);
  const { id } = await client.getTask('weekly/schedules/a');
  const warnings = collectWarnings(t);
  const without = new App(node.endpoint, { name: 'weekly', queue: 'weekly' });
  const unrelated = without.task('unrelated', String);
  await unrelated.schedule('a', 1, YEARLY);
  assert.match(warnings.pop(), /fail until the app's sync has written the task "unrelated"/);
  await without.sync({ removed: 'prune' });
  assert.match(warnings.pop(), /"weekly".*triggered by the task "weekly\/schedules\/a".*cannot delete it yet/);
  const renamed = without.task('summary', { formerNames: ['weekly'] }, String);
  await without.sync({ removed: 'prune' });
  await renamed.schedule('a', 2, YEARLY);
  const stored = await client.getTask('weekly/schedules/a');
  assert.deepEqual([stored.id, stored.target.workflow.steps.run.task], [id, 'summary']);
  assert.deepEqual(
    (await renamed.schedules()).map(({ payload }) => payload),
    [2],
  );
  assert.deepEqual([await renamed.unschedule('a'), await task.schedules()], [true, []]);
});

test('a bad schedule is refused before anything is sent', async () => {
  const proxy = await startProxy(node.endpoint, assert.fail);
  const task = new App(proxy.endpoint, { queue: 'strict' }).task('strict', { schema: z.number() }, String);
  for (const id of ['', 'a/b', 'ann@example.org', 'é', 7]) {
    await assert.rejects(task.schedule(id, 1, YEARLY), /a schedule's id must be/);
    await assert.rejects(task.unschedule(id), /a schedule's id must be/);
  }
  await assert.rejects(task.schedule('x'.repeat(184), 1, YEARLY), /more than 200 bytes/);
  await assert.rejects(task.schedule('a', '1', YEARLY), /payload for task "strict" is invalid/);
  await assert.rejects(task.schedule('a', 1), /needs the option cron/);
  await assert.rejects(task.schedule('a', 1, { ...YEARLY, time_zone: 'UTC' }), /unknown option "time_zone"/);
  assert.deepEqual(proxy.requests, []);
});
