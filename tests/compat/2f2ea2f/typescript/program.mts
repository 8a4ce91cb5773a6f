// A program that uses what release 0.4 added to the SDK. It creates its namespace.
import assert from 'node:assert/strict';

import { App, BatchError, callHandler, captureConsole, jobLogStream, PermanentError, RunFailedError } from 'campanile';
import type {
  AppOptions,
  AppTaskOptions,
  Duration,
  EnqueueManyOptions,
  Instant,
  JobHandler,
  JobOptions,
  KeyOptions,
  Run,
  RunFilter,
  RunningJob,
  StandardSchema,
  Task,
  TaskInput,
  WaitOptions,
} from 'campanile';
import { Client } from 'campanile/client';

interface Order {
  id: number;
}

const wait: WaitOptions = { timeout: 90 };
const hour: Duration = { hours: 1 };
const past: Instant = new Date('2020-01-01T12:00:00Z');
const options: AppOptions = { queue: 'shop', timeout: 90 };
const app = new App(process.env.CAMPANILE_ENDPOINT, options);
const client: Client = app.client;
const stream = jobLogStream();

const date: StandardSchema<string, Date> = {
  '~standard': {
    validate: (value) =>
      Date.parse(String(value)) ? { value: new Date(String(value)) } : { issues: [{ message: 'no date' }] },
  },
};
const policy = { retry: { max_attempts: 3 }, timeout: hour, description: 'Sends a receipt' } satisfies AppTaskOptions;
const mail: Task<Order, { id: number; attempt: number }> = app.task('mail', policy, (order: Order, job: RunningJob) => {
  job.log('mailing', order.id);
  stream.write('no stamp\n');
  return { id: order.id, attempt: job.attempt };
});
const echo = app.task('echo', { schema: date, resultSchema: date, queue: 'dates' }, async (day) => day.toISOString());
const once = app.task('once', { dedup: { key: 'once', ttl: 3600 } }, () => 1);
const broken = app.task('broken', { every: { days: 1 } }, (): void => {
  throw new PermanentError('no paper');
});

async function sync(): Promise<void> {
  const foreign: TaskInput = { queue: 'other' };
  await client.putTask('once', foreign);
  assert.deepEqual(await app.sync(), { mail: 'created', echo: 'created', once: 'skipped', broken: 'created' });
  const forced = await app.sync({ force: true });
  assert.deepEqual(forced, { mail: 'unchanged', echo: 'unchanged', once: 'updated', broken: 'unchanged' });
  assert.ok((await client.getTask('mail')).labels?.['campanile/app']);
}

async function enqueue(): Promise<void> {
  const key: KeyOptions = { idempotencyKey: 'first', idempotencyTtl: { days: 1 } };
  const job: JobOptions = { delay: hour, priority: 5, labels: { order: '1' } };
  const run: Run<{ id: number }> = await mail.enqueue({ id: 1 }, { ...job, ...key });
  assert.equal((await mail.enqueue({ id: 1 }, { ...job, ...key })).id, run.id);
  assert.equal((await client.findRuns({ run_label: 'order=1', delayed: true })).items[0].id, run.id);
  await assert.rejects(run.result({ timeout: 0.01 }), { code: 'wait_timeout' });
  await run.reschedule({ at: past });
  assert.deepEqual(await mail.run(run.id).result(wait), { id: 1, attempt: 1 });
  assert.equal((await client.runLogs(run.id, { wait: 30 })).items[0].text, 'mailing 1\n');

  await assert.rejects(echo.enqueue('never'));
  assert.equal((await (await echo.enqueue('2020-01-01')).result(wait)).getUTCFullYear(), 2020);
  const [first, second] = [await once.enqueue(), await once.enqueue()];
  assert.deepEqual([second.id, second.deduplicated, await first.result(wait)], [first.id, true, 1]);
  const each: EnqueueManyOptions<Order> = { each: (_, index) => ({ delay: 3600 * index }) };
  const [now, later] = await mail.enqueueMany([{ id: 2 }, { id: 3 }], each);
  assert.equal((await now.result(wait)).id, 2);
  assert.equal((await later.cancel()).state, 'cancelled');
}

async function batchesAndFilters(): Promise<void> {
  assert.deepEqual((await client.trigger('mail', { id: 4 }, { wait: 60 })).output, { id: 4, attempt: 1 });
  const jobs = [
    { payload: { id: 5 }, delay: hour, labels: { batch: 'a' } },
    { payload: { id: 6 }, key: 'first' },
  ];
  await assert.rejects(
    client.triggerMany('mail', jobs),
    (error) => error instanceof BatchError && error.results.length === 2,
  );
  const filter: RunFilter = { run_labels: { batch: 'a' } };
  assert.equal((await client.cancelMatching(filter)).length, 1);

  const run = await broken.enqueue();
  const failure: unknown = await run.result(wait).catch((error: unknown) => error);
  assert.ok(failure instanceof RunFailedError);
  assert.ok(failure.reason?.includes('no paper') && failure.run.stack?.includes('program.mjs'));
  const [retried] = await client.retryMatching({ task: 'broken' });
  assert.equal((await client.waitForRun(retried.retried_as!, wait)).retry_of, run.id);
}

async function steps(): Promise<void> {
  const target = { queue: { name: 'shop' } };
  const graph = { book: { target, undo: { target } }, pay: { task: 'broken', needs: ['book'] } };
  await client.putTask('trip', { target: { workflow: { steps: graph } } });
  assert.equal((await client.waitForRun((await client.trigger('trip')).run, wait)).state, 'failed');
  assert.deepEqual(handled, ['book', 'undo']);
}

assert.ok(client instanceof Client);
assert.deepEqual(await callHandler(mail, { id: 7 }, { attempt: 3 }), { id: 7, attempt: 3 });
await client.createNamespace(process.env.CAMPANILE_NAMESPACE!, {});
await sync();
const handled: string[] = [];
const note =
  (what: string): JobHandler =>
  () =>
    handled.push(what);
const worker = app.worker({ concurrency: 4, lease: 60, hungAfter: 60, signals: [], onError: () => {} });
worker.step('trip', 'book', note('book'));
worker.undo('book', note('undo'), { workflow: 'trip' });
const restoreConsole = captureConsole();
const working = worker.run();
await enqueue();
await batchesAndFilters();
await steps();
worker.drain();
await working;
restoreConsole();
console.log('finished');
