// The outbox, on the PostgreSQL server whose URL is in CAMPANILE_TEST_POSTGRES.
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { after, test } from 'node:test';

import { App, OUTBOX_TABLE } from 'campanile';
import pg from 'pg';
import { z } from 'zod';

import { gate, work } from '../support/jobs.mjs';
import { startNode, stopProcess, waitFor } from '../support/node.mjs';
import { problem, startProxy } from '../support/proxy.mjs';

const connectionString = process.env.CAMPANILE_TEST_POSTGRES || assert.fail('pytest starts the database');
const node = await startNode();
const database = new pg.Pool({ connectionString });
await database.query(OUTBOX_TABLE);
after(() => Promise.all([node.stop(), database.end()]));

const ORDERED = { concurrency: { key: '{{ task }}-{{payload."a.b".0}}', limit: 1, ordered: true } };
const isBatch = ({ url }) => url.endsWith('trigger:batch');
const passOn = (_, forward) => forward();

/** Returns an app behind a proxy, with a task of the same name. */
async function createApp(name, options = {}, decide = passOn) {
  const proxy = await startProxy(node.endpoint, decide);
  const pool = new pg.Pool({ connectionString, application_name: name, allowExitOnIdle: true });
  const app = new App(proxy.endpoint, { name, queue: name, outbox: pool });
  const jobs = [];
  const task = app.task(name, options, (_, job) => void jobs.push(job));
  await app.sync();
  const rows = async () =>
    (await database.query('SELECT * FROM campanile_outbox WHERE app = $1 ORDER BY id', [name])).rows;
  return {
    app,
    task,
    proxy,
    pool,
    jobs,
    rows,
    /** Waits until this many jobs have run and no row is left, and returns their payloads. */
    async done(count) {
      // Ordered jobs run one at a time, so each has its own deadline.
      for (let number = 1; number <= count; number++) await waitFor(`job ${number}`, () => jobs.length >= number);
      await waitFor('an empty outbox', async () => (await rows()).length === 0);
      assert.equal((await app.client.getTask(name)).tally.fired, count);
      return jobs.map(({ payload }) => payload);
    },
  };
}

async function transaction(action, end = 'COMMIT') {
  const tx = await database.connect();
  try {
    await tx.query('BEGIN');
    await action(tx);
    await tx.query(end);
  } finally {
    tx.release(true);
  }
}

/** Adds rows as another SDK would. Each has its job's text, and perhaps an ordered key. */
function insert(app, rows) {
  const statement = `INSERT INTO campanile_outbox (app, job_key, job, ordered_key)
    SELECT $1, gen_random_uuid(), * FROM unnest($2::text[], $3::text[])`;
  return database.query(statement, [app, rows.map(([job]) => job), rows.map(([, key]) => key)]);
}

test("the guide's example does its job, and exits on SIGTERM", async (t) => {
  const guide = readFileSync(new URL('../../../../docs/guide/typescript.md', import.meta.url), 'utf8');
  const code = guide.match(/^```ts\n(import { App, OUTBOX_TABLE }.*?)^```/ms)[1];
  const child = spawn(process.execPath, ['--input-type=module-typescript', '-e', code], {
    cwd: import.meta.dirname,
    env: { ...process.env, CAMPANILE_ENDPOINT: node.endpoint, DATABASE_URL: connectionString },
    stdio: ['ignore', 'pipe', 'inherit'],
  });
  t.after(() => stopProcess(child));
  const exit = once(child, 'exit');
  assert.equal(String(await Promise.race([once(child.stdout, 'data'), exit])), 'indexing 1\n');
  child.kill('SIGTERM');
  assert.deepEqual(await exit, [0, null]);
});

test('a job has what its schema, options and middleware gave it, and its enqueue calls no node', async (t) => {
  const { app, task, proxy, jobs, rows, done } = await createApp('tenants', { schema: z.string() });
  const traceparent = `00-${'4b'.repeat(16)}-${'0f'.repeat(8)}-01`;
  app.aroundEnqueue((call, next) => {
    for (const job of call.jobs) job.labels.tenant = 'acme';
    call.traceparent = traceparent;
    return next();
  });
  const requests = proxy.requests.length;
  const before = Date.now();
  await transaction(async (tx) => {
    await assert.rejects(task.enqueue(1, { tx }), /payload for task "tenants" is invalid/);
    assert.equal(await task.enqueue('é 🔔', { tx, delay: '1ms', priority: 7, labels: { own: 'yes' } }), undefined);
    for (const delay of ['1ms', '9ms']) await task.enqueue('once', { tx, delay, idempotencyKey: 'welcome' });
  });
  const { at, ...job } = JSON.parse((await rows())[0].job);
  assert.deepEqual(job, { task: 'tenants', payload: 'é 🔔', priority: 7, labels: { own: 'yes', tenant: 'acme' } });
  assert.ok(before < Date.parse(at) && Date.parse(at) <= Date.now() + 1);
  assert.equal(proxy.requests.length, requests);
  const errors = work(t, app);
  assert.deepEqual((await done(2)).sort(), ['once', 'é 🔔']);
  for (const { labels, traceparent: got } of jobs) {
    assert.deepEqual([labels.tenant, got.slice(0, 35)], ['acme', traceparent.slice(0, 35)]);
  }
  assert.deepEqual([proxy.requests.find(isBatch).headers['idempotency-ttl'], errors], ['7d', []]);
});

test('bad input writes no row, and leaves the transaction usable', async () => {
  const { task, pool, rows } = await createApp('strict', ORDERED);
  const good = { 'a.b': [1] };
  await transaction(async (tx) => {
    for (const [payload, options, message] of [
      [{ ...good, text: 'é'.repeat(1 << 18) }, {}, /too large.*524288/],
      [{ 'a.b': [] }, {}, /no string, number or boolean for {{payload."a.b".0}}/],
      [good, { delay: '1h', at: new Date() }, /either at or delay/],
      [good, { at: '2027-01-31 09:00' }, /at must be/],
      [good, { delay: '400d' }, /more than 366 days/],
      [good, { priority: 101 }, /priority must be/],
      [good, { labels: { order: 7 } }, /must be a string/],
      [good, { labels: { order: 'x'.repeat(129) } }, /length of the label "order"/],
      [good, { idempotencyKey: '' }, /length of the job's key/],
      [good, { idempotencyTtl: '1h' }, /"idempotencyTtl" does not go with tx/],
      [good, { tx: pool }, /not a pool/],
      [good, { tx: null }, /tx must be the client/],
    ]) {
      await assert.rejects(task.enqueue(payload, { tx, ...options }), message);
    }
    await assert.rejects(task.enqueueMany([good, {}], { tx }), /the job at index 1 is invalid/);
    const plain = new App(node.endpoint, { queue: 'plain' }).task('plain', String);
    await assert.rejects(plain.enqueue(1, { tx }), /needs an app with an outbox/);
    await task.enqueue(good, { tx });
  });
  assert.deepEqual(
    (await rows()).map((row) => row.ordered_key),
    ['strict-1'],
  );
  assert.throws(() => new App(node.endpoint, { queue: 'a', outbox: pool }), /needs a name/);
  assert.throws(() => new App(node.endpoint, { name: 'a', queue: 'a', outbox: {} }), /must be a Pool/);
});

test("only committed jobs run, also those of a slow transaction, and no other app's", async (t) => {
  const { app, task, done } = await createApp('commits');
  const other = await createApp('idle');
  work(t, app);
  await transaction((tx) => other.task.enqueue('other app', { tx }));
  await transaction((tx) => task.enqueue('rolled back', { tx }), 'ROLLBACK');
  await transaction(async (slow) => {
    await task.enqueue('slow', { tx: slow });
    await transaction(async (tx) => {
      await tx.query('SAVEPOINT attempt');
      await task.enqueue('savepoint', { tx });
      await tx.query('ROLLBACK TO attempt');
      await task.enqueue('quick', { tx });
    });
    assert.deepEqual(await done(1), ['quick']);
  });
  assert.deepEqual([await done(2), (await other.rows()).length], [['quick', 'slow'], 1]);
});

test('250 jobs of an ordered key keep their order, with two relays and a lost answer', async (t) => {
  let batches = 0;
  const { app, task, done } = await createApp('ordered', ORDERED, async (request, forward) => {
    const response = await forward();
    return isBatch(request) && ++batches === 100 ? undefined : response;
  });
  const payloads = Array.from({ length: 250 }, (_, number) => ({ 'a.b': ['acme'], number }));
  await transaction((tx) => task.enqueueMany(payloads, { tx }));
  work(t, app, { concurrency: 4 });
  work(t, app, { concurrency: 4 });
  assert.deepEqual(await done(250), payloads);
});

test('refused rows stay, and block only the later rows of their ordered key', async (t) => {
  const { app, jobs, rows, done } = await createApp('refusals');
  const line = (task, payload) => JSON.stringify({ task, payload });
  await insert('refusals', [
    [line('late', 'first'), 'key'],
    [line('refusals', 'behind it'), 'key'],
    ...Array(600).fill([line('missing')]),
    ['not JSON'],
    [line('refusals', 'other key'), 'other'],
  ]);
  const errors = work(t, app);
  await waitFor('the last job', async () => jobs.length === 1 && (await rows()).length === 603);
  const [first, second, ...others] = await rows();
  assert.deepEqual([jobs[0].payload, second.error], ['other key', null]);
  assert.ok(others.every(({ error }) => error));
  assert.match(first.error, /^task_not_found/);
  assert.match(errors[0], new RegExp(`refused row ${first.id} and \\d+ more of campanile_outbox.*task_not_found`));
  await app.client.putTask('late', { queue: 'elsewhere' });
  await database.query('DELETE FROM campanile_outbox WHERE app = $1 AND id > $2', ['refusals', second.id]);
  await database.query('UPDATE campanile_outbox SET retry_at = retry_at - 60000 WHERE id = $1', [first.id]);
  assert.deepEqual(await done(2), ['other key', 'behind it']);
  assert.equal((await app.client.getTask('late')).tally.fired, 1);
});

test("a row with another job's key is given up, logged as an error, and blocks nothing", async (t) => {
  const { app, task, jobs, rows } = await createApp('taken', ORDERED);
  const logged = t.mock.method(console, 'error', () => {});
  await transaction(async (tx) => {
    for (const [number, idempotencyKey] of ['same', 'same', undefined].entries()) {
      await task.enqueue({ 'a.b': ['acme'], number }, { tx, idempotencyKey });
    }
  });
  work(t, app, { onError: undefined });
  await waitFor('two jobs', async () => jobs.length === 2 && (await rows()).length === 1);
  const [{ id, error, retry_at, ordered_key }] = await rows();
  assert.match(error, /belongs to another job, which stands. The row will not be sent again/);
  assert.deepEqual(
    [retry_at, ordered_key, jobs.map(({ payload }) => payload.number)],
    ['9007199254740991', null, [0, 2]],
  );
  assert.deepEqual(
    logged.mock.calls.map((call) => call.arguments[0]),
    [`campanile worker: the cluster refused row ${id} of campanile_outbox: ${error}`],
  );
});

test("a job's text is relayed as it is, and a proxy's limit refuses only the row that exceeds it", async (t) => {
  const { app, proxy, jobs, rows } = await createApp('texts', {}, ({ body }, forward) =>
    body.length > 300_000 || body.includes('forbidden') ? { status: 413 } : forward(),
  );
  const exact = '"payload":{"2":18446744073709551615,"1":1E+2}';
  const texts = ['x'.repeat(250_000), 'forbidden', ...Array(10).fill('é'.repeat(125_000))];
  await insert('texts', [
    [`{"task":"texts",\n${exact}}`],
    ...texts.map((payload) => [JSON.stringify({ task: 'texts', payload })]),
  ]);
  work(t, app);
  await waitFor('the jobs', async () => jobs.length === 12 && (await rows()).length === 1);
  assert.match((await rows())[0].error, /413/);
  assert.ok(proxy.requests.find(isBatch).body.includes(exact));
});

test('a relay reports an outage of the cluster or the database, and then goes on', async (t) => {
  let isDown = true;
  const held = gate();
  const cut = gate();
  const { app, task, pool, done } = await createApp('outages', {}, async (request, forward) => {
    if (!isBatch(request)) return forward();
    if (isDown) return problem(403, 'forbidden');
    const response = await forward();
    held.open();
    await cut;
    return response;
  });
  await transaction((tx) => task.enqueue('kept', { tx }));
  const errors = work(t, app);
  const reported = (text) => waitFor(text, () => errors.some((message) => message.includes(text)));
  await reported('the outbox is not relayed for now: forbidden');
  await reported("the worker's token needs the permission run");
  isDown = false;
  await held;
  // The pool then has an idle connection too.
  await pool.query('SELECT 1');
  await database.query(`SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'outages'`);
  await reported('terminating connection');
  cut.open();
  assert.deepEqual(await done(1), ['kept']);
});

test('a worker stops although its pool has no free connection', async () => {
  const pool = new pg.Pool({ connectionString, max: 1 });
  const only = await pool.connect();
  const app = new App(node.endpoint, { name: 'full', queue: 'full', outbox: pool });
  app.task('full', String);
  await app.sync();
  const worker = app.worker({ signals: [] });
  const stopped = worker.run();
  await waitFor('the relay', () => pool.waitingCount === 1);
  worker.drain();
  await stopped;
  only.release();
  await pool.end();
});
