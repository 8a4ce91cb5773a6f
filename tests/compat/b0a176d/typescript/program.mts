// A program of release 0.6 with middleware, named apps and durable functions. It creates its namespace.
import assert from 'node:assert/strict';
import { AsyncLocalStorage } from 'node:async_hooks';

import { InMemorySpanExporter, NodeTracerProvider, SimpleSpanProcessor } from '@opentelemetry/sdk-trace-node';
import { App, RunFailedError, StepFailed, WaitTimedOut } from 'campanile';
import type {
  DurableOptions,
  EnqueueCall,
  EnqueueMiddleware,
  JobMiddleware,
  RunningJob,
  Step,
  Steps,
  StepWaitOptions,
  SyncOptions,
} from 'campanile';
import { instrument } from 'campanile/opentelemetry';

const wait = { timeout: 90 };
const app = new App(undefined, { name: 'shop', queue: 'shop', timeout: 90 });
const client = app.client;
const tenant = new AsyncLocalStorage<string>();

const spans = new InMemorySpanExporter();
new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(spans)] }).register();
instrument(app);

const passTenant: EnqueueMiddleware = (call: EnqueueCall, next) => {
  for (const job of call.jobs) job.labels.tenant = `${call.task}@${call.queue}`;
  return next();
};
const adoptTenant: JobMiddleware = (job, next) => tenant.run(job.labels.tenant ?? 'public', next);
app.aroundEnqueue(passTenant);
app.aroundJob(adoptTenant);

const describe = app.task(
  'describe',
  { queue: 'urgent', retry: { max_attempts: 1 }, formerNames: ['explain'] },
  (count: number, job: RunningJob) => `${count} ${tenant.getStore()} ${job.isLastAttempt}`,
);

function charge(cents: number, key: string): number {
  if (cents === 0 || key === '') throw new Error('connection reset');
  return cents;
}

async function reviewOrder(cents: number, steps: Steps): Promise<number> {
  const charging: Step<number> = steps.run('charge', charge, cents);
  const [paid] = await steps.all([charging, steps.call('first', describe, 1)]);
  await steps.call<string>('second', 'describe', 2);
  const briefly: StepWaitOptions = { signal: 'answer', timeout: 0.01 };
  try {
    return await steps.wait<number>('approve', briefly);
  } catch (error) {
    if (!(error instanceof StepFailed)) throw error;
    assert.ok(error.step === 'approve' && error.why && error instanceof WaitTimedOut);
    return await steps.run('refund', charge, -paid);
  }
}

const review = app.task('review', { durable: { calls: [describe] }, changed: ['removed'] }, (cents: number, job) =>
  reviewOrder(cents, job.steps),
);

async function deploy(): Promise<string> {
  const earlier = new App(undefined, { name: 'shop', queue: 'old' });
  const [old] = ['describe', 'explain', 'dropped'].map((name) => earlier.task(name, (_: number) => {}));
  await earlier.sync();
  const waiting = await old.enqueue(5);

  const options: SyncOptions = { move: true, removed: 'pause' };
  assert.equal((await app.sync({ ...options, dryRun: true })).review, 'created');
  assert.equal((await app.sync(options)).review, 'created');
  assert.equal((await client.getTask('dropped')).state, 'paused');
  assert.equal((await client.getTask('review')).labels?.['campanile/app-name'], 'shop');

  const other = new App(undefined, { name: 'other', queue: 'other' });
  other.task('review', () => {});
  assert.deepEqual(await other.sync({ removed: 'prune' }), { review: 'skipped' });
  await client.putTask('pay', { queue: 'shop', durable: {}, retry: { max_attempts: 1 } });
  return waiting.id;
}

async function jobs(): Promise<void> {
  assert.equal(await (await describe.enqueue(1)).result(wait), '1 describe@urgent true');
  assert.equal((await client.waitForRun((await client.trigger('explain', 2)).run, wait)).output, '2 public true');
  const first = await describe.enqueueMany([3, 4], { idempotencyKey: 'list' });
  const again = await describe.enqueueMany([4, 3], { idempotencyKey: 'list' });
  assert.deepEqual([again[1].id, again[0].id], [first[0].id, first[1].id]);
}

async function functions(): Promise<void> {
  assert.equal(await (await review.enqueue(30)).result(wait), -30);
  const { run } = await client.trigger('pay');
  await assert.rejects(review.run(run).result(wait), RunFailedError);
  assert.equal((await client.getRun(run)).in_doubt, 1);
  assert.ok((await client.planRetry(run)).steps.length > 0);
  await client.settleRun(run, { step: 'charge', made: true, output: 7 });
  assert.equal((await client.waitForRun((await client.retryRun(run)).run, wait)).output, 7);
}

async function operations(): Promise<void> {
  const report = { instance: 'first', queues: ['shop'] };
  assert.equal((await client.reportMachine('web-1', report)).order, 'work');
  await client.reportMachine('web-1', { ...report, signs_off: true });
  await client.forgetWorker('web-1');
  assert.deepEqual((await client.moveRuns({ task: 'review' })).runs, []);
  assert.equal((await client.purgeRuns('dropped', {})).removed, 0);
  assert.ok((await client.listStorage()).items.length > 0);
  assert.equal(typeof client.storeSteps, 'function');
}

await client.createNamespace(process.env.CAMPANILE_NAMESPACE!, {});
const moved = await deploy();
const worker = app.worker({ weights: { urgent: 3 }, signals: [], onError: () => {} });
const durable: DurableOptions = { durable: true, changed: [] };
worker.task('pay', (job: RunningJob) => job.steps.run('charge', charge, 0), durable);
worker.aroundJob((_job, next) => next());
const working = worker.run();
assert.equal(await describe.run(moved).result(wait), '5 public false');
await jobs();
await functions();
await operations();
worker.drain();
await working;
const names = spans.getFinishedSpans().map((span) => span.name);
assert.ok(names.includes('send describe') && names.includes('process describe'), names.join());
console.log('finished');
