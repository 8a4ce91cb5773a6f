// What a handler receives, and what its end means.
import assert from 'node:assert/strict';
import { AsyncLocalStorage } from 'node:async_hooks';
import { after, test } from 'node:test';

import { PermanentError, Release, RetryLater, Worker } from 'campanile';

import { aborted, createQueue, gate, ONCE } from './support/jobs.mjs';
import { startNode, waitFor } from './support/node.mjs';

const node = await startNode();
after(node.stop);

function decline() {
  throw new PermanentError('declined');
}

const nested = (levels) => JSON.parse('['.repeat(levels) + ']'.repeat(levels));

test('a job describes its run, and the return value is the output', async (t) => {
  const queue = await createQueue(t, node.endpoint);
  const headers = { traceparent: `00-${'4b'.repeat(16)}-${'0f'.repeat(8)}-01`, tracestate: 'a=1' };
  const id = await queue.trigger({ to: 'ü' }, { headers });
  const started = gate();
  queue.work((job) => (started.open(job), [job.payload]));
  const job = await started;
  const run = await queue.reach(id, 'succeeded');
  assert.deepEqual(run.output, [{ to: 'ü' }]);
  assert.deepEqual(
    [job.runId, job.task, job.queue, job.attempt, job.fencingToken, job.occurrence, job.scheduledAt.toISOString()],
    [id, queue.name, queue.name, 1, run.attempts[0].token, run.occurrence_id, run.scheduled_at],
  );
  assert.deepEqual([job.traceparent.slice(0, 35), job.tracestate], [headers.traceparent.slice(0, 35), 'a=1']);
  assert.deepEqual([job.step, job.checkpoint, job.cancelled, queue.errors], [undefined, undefined, false, []]);
});

test("a handler's calls carry the trace context of its own run", async (t) => {
  const queue = await createQueue(t, node.endpoint);
  const children = await createQueue(t, node.endpoint);
  const traces = ['4b', '5c', undefined].map((byte) => byte && `00-${byte.repeat(16)}-`);
  for (const [index, trace] of traces.entries()) {
    await queue.trigger(index, { headers: { traceparent: trace && `${trace}${'0f'.repeat(8)}-01` } });
  }
  const allStarted = gate();
  let started = 0;
  const handler = async ({ payload }) => {
    if (++started === traces.length) allStarted.open();
    await allStarted;
    await children.trigger(payload);
  };
  queue.work(handler, { concurrency: traces.length });
  const seen = new Map();
  children.work(({ payload, traceparent }) => void seen.set(payload, traceparent?.slice(0, 36)));
  await waitFor('the triggered runs', () => seen.size === traces.length);
  assert.deepEqual(seen, new Map(traces.entries()));
});

test('handlers are found by step, undo and task', async (t) => {
  const queue = await createQueue(t, node.endpoint);
  const target = { queue: { name: queue.name } };
  const steps = { book: { target, undo: { target } }, pay: { target, needs: ['book'], ...ONCE } };
  await queue.client.putTask('trip', { target: { workflow: { steps } } });
  const calls = [];
  const register = (worker) => {
    worker.task('book', (job) => void calls.push(`do ${job.step}`));
    worker.undo('book', (job) => void calls.push(`undo ${job.step}`));
    worker.task('trip', decline);
    worker.task(queue.name, () => 'by task');
  };
  queue.work(undefined, { register });
  await queue.reach((await queue.client.trigger('trip')).run, 'failed');
  assert.deepEqual(calls, ['do book', 'undo book']);
  assert.equal((await queue.reach(await queue.trigger(), 'succeeded')).output, 'by task');
});

test("an undo reaches neither its step's handler nor its workflow's, and waits for its own", async (t) => {
  for (const [workflow, handled] of [
    ['charge', 'charge'],
    ['order', 'order'],
    ['sale', 'charge'],
  ]) {
    const queue = await createQueue(t, node.endpoint);
    const target = { queue: { name: queue.name } };
    const steps = { charge: { target, undo: { target } }, ship: { target, needs: ['charge'] } };
    await queue.client.putTask(workflow, { target: { workflow: { steps } } });
    const calls = [];
    const register = (worker) => worker.task(handled, () => void calls.push('charge')).task('ship', decline);
    const { worker } = queue.work(undefined, { register });
    const { run } = await queue.client.trigger(workflow);
    const expected = `no handler for the undo of step "charge" of workflow "${workflow}"`;
    await waitFor('the report', () => queue.errors.some((message) => message.includes(expected)));
    assert.deepEqual([calls, (await queue.client.getRun(run)).state], [['charge'], 'running']);
    worker.drain();
  }
});

test('a handler that names its workflow wins, and one for a task alone gets no step', async (t) => {
  const queue = await createQueue(t, node.endpoint);
  const target = { queue: { name: queue.name } };
  const steps = { notify: { target, undo: { target } }, audit: { target, needs: ['notify'] } };
  for (const name of ['signup', 'refund']) await queue.client.putTask(name, { target: { workflow: { steps } } });
  for (const name of ['notify', 'audit']) await queue.client.putTask(name, { target });
  const calls = [];
  const record = (name) => () => void calls.push(name);
  const register = (worker) => {
    worker.task('notify', record('task or step')).step('signup', 'notify', record('signup'));
    worker.undo('notify', record('any undo')).undo('notify', record('signup undo'), { workflow: 'signup' });
    worker.task('audit', record('task alone'), { steps: false });
  };
  queue.work(decline, { register });
  for (const name of ['signup', 'refund']) await queue.reach((await queue.client.trigger(name)).run, 'failed');
  for (const name of ['notify', 'audit']) await queue.reach((await queue.client.trigger(name)).run, 'succeeded');
  assert.deepEqual(calls, ['signup', 'signup undo', 'task or step', 'any undo', 'task or step', 'task alone']);
});

test('a run without a handler waits for a worker that has one, and loses no attempt', async (t) => {
  const queue = await createQueue(t, node.endpoint, { delivery: 'at_most_once', retry: undefined });
  await queue.client.putTask('known', { queue: queue.name });
  const ids = await Promise.all(Array.from({ length: 20 }, () => queue.trigger()));
  queue.work(undefined, { concurrency: 4, register: (worker) => worker.task('known', () => 'old') });
  await queue.reach((await queue.client.trigger('known')).run, 'succeeded');
  for (const id of ids)
    await waitFor('the reason', async () => /handler/.test(JSON.stringify(await queue.client.why(id))));
  assert.deepEqual(
    queue.errors.map((message) => message.includes(`no handler for task "${queue.name}"`)),
    [true],
  );
  queue.work(undefined, { concurrency: 4, register: (worker) => worker.task(queue.name, (job) => job.attempt) });
  for (const id of ids) assert.equal((await queue.reach(id, 'succeeded')).output, 1);
});

test('a failure keeps the stack traces of the error and its causes, but not its other fields', async (t) => {
  const queue = await createQueue(t, node.endpoint, ONCE);
  const connect = () => Object.assign(new Error('refused'), { password: 'hunter2' });
  queue.work(function sendMail() {
    throw new Error('no mail', { cause: connect() });
  });
  const { stack, attempts } = await queue.reach(await queue.trigger(), 'failed');
  assert.equal(attempts[0].error, 'no mail: refused');
  assert.match(stack, /^Error: no mail\n +at sendMail .*\nCaused by: Error: refused\n +at connect /s);
  assert.doesNotMatch(stack, /hunter2/);
});

test('a job does not see the context that an earlier one entered', async (t) => {
  const queue = await createQueue(t, node.endpoint);
  const tenant = new AsyncLocalStorage();
  const ids = [await queue.trigger('a'), await queue.trigger('b'), await queue.trigger('c')];
  const handler = ({ payload }) => {
    const inherited = tenant.getStore() ?? 'none';
    tenant.enterWith(payload);
    return inherited;
  };
  queue.work(handler, { concurrency: 2 });
  for (const id of ids) assert.equal((await queue.reach(id, 'succeeded')).output, 'none');
});

test("a task step goes to its task's handler, and a target step to its own", async (t) => {
  const queue = await createQueue(t, node.endpoint);
  const steps = { first: { task: queue.name }, second: { target: { queue: { name: queue.name } }, needs: ['first'] } };
  await queue.client.putTask('both', { target: { workflow: { steps } } });
  const calls = [];
  const names = ['both', 'first', 'second', queue.name];
  const register = (worker) => names.forEach((name) => worker.task(name, () => void calls.push(name)));
  queue.work(undefined, { register });
  await queue.reach((await queue.client.trigger('both')).run, 'succeeded');
  assert.deepEqual(calls, [queue.name, 'second']);
});

test('the kind of error decides about the retry', async (t) => {
  const queue = await createQueue(t, node.endpoint);
  const errors = {
    ordinary: new Error('no mail', { cause: new Error('disk full') }),
    strange: Object.assign(Object.create(null), { code: 7 }),
    long: new Error(`start ${'😀'.repeat(500_000)} end`),
    permanent: new PermanentError('no such customer'),
    later: new RetryLater('busy', 3600),
    release: new Release(0.1),
  };
  const thrown = new Set();
  queue.work(async ({ payload }) => {
    if (thrown.size < thrown.add(payload).size) throw errors[payload];
  });
  const attempts = async (kind, state) =>
    (await queue.reach(await queue.trigger(kind), state)).attempts.map(({ error, result }) => error ?? result);
  assert.deepEqual(await attempts('ordinary', 'succeeded'), ['no mail: disk full', 'succeeded']);
  assert.deepEqual(await attempts('strange', 'succeeded'), ['{"code":7}', 'succeeded']);
  assert.match((await attempts('long', 'succeeded'))[0], /^start 😀.*😀 end$/s);
  assert.deepEqual(await attempts('permanent', 'failed'), ['no such customer']);
  assert.deepEqual(await attempts('release', 'succeeded'), ['succeeded']);
  const { retry_at, fired_at } = await queue.reach(await queue.trigger('later'), 'retrying');
  assert.ok(Date.parse(retry_at) - Date.parse(fired_at) >= 3_600_000);
  assert.equal(queue.errors.length, 4, 'an error that was thrown on purpose is reported only if it ends its run');
});

test("the SDK's errors also count from another copy of the package, and inside an AggregateError", async (t) => {
  const queue = await createQueue(t, node.endpoint, { retry: { initial: '10ms', max_attempts: 2 } });
  const copy = await import('../dist/worker/job.js?copy');
  assert.notEqual(copy.PermanentError, PermanentError);
  class NoCustomer extends copy.PermanentError {
    name = 'NoCustomer';
  }
  assert.ok(!(new PermanentError('a') instanceof NoCustomer));
  const unrelated = Object.assign(new Error('d'), { name: 'PermanentError' });
  const cases = [
    [new copy.PermanentError('a'), ['a']],
    [new NoCustomer('b'), ['b']],
    [new AggregateError([new AggregateError([new PermanentError('c')])], 'all'), ['all: c']],
    [new AggregateError([new PermanentError('c'), unrelated]), ['c: d', 'c: d']],
    [unrelated, ['d', 'd']],
  ];
  const errors = [...cases.map(([error]) => error), new copy.RetryLater('e', { hours: 1 })];
  queue.work(({ payload }) => Promise.reject(errors[payload]));
  for (const [index, [, expected]] of cases.entries()) {
    const { attempts } = await queue.reach(await queue.trigger(index), 'failed');
    assert.deepEqual(
      attempts.map(({ error }) => error),
      expected,
    );
  }
  const { retry_at, fired_at } = await queue.reach(await queue.trigger(cases.length), 'retrying');
  assert.ok(Date.parse(retry_at) - Date.parse(fired_at) >= 3_600_000);
});

test('an output with an opaque object succeeds with a warning', async (t) => {
  const queue = await createQueue(t, node.endpoint);
  queue.work(() => new Response('done'));
  assert.deepEqual((await queue.reach(await queue.trigger(), 'succeeded')).output, {});
  assert.match(queue.errors[0], /is incomplete: an instance of \w*Response is not JSON/);
});

test('an invalid output fails only its own run, without a retry', async (t) => {
  const queue = await createQueue(t, node.endpoint);
  const cycle = {};
  cycle.self = cycle;
  const cases = [
    ['x'.repeat(524_287), /invalid output: too large: 524289 bytes/],
    [nested(125), /nested deeper than 124/],
    [{ n: NaN }, /NaN is not JSON/],
    [[new Map()], /a Map is not JSON/],
    [{ forgotten: Promise.resolve() }, /a Promise is not JSON/],
    [(async function* () {})(), /an AsyncGenerator is not JSON/],
    [(function* () {})(), /a Generator is not JSON/],
    [1n, /BigInt/],
    [cycle, /circular/],
    ['\ud800', /unpaired surrogate/],
    [{ '$serde_json::private::RawValue': 1 }, /RawValue/],
    ['x'.repeat(524_286)],
    [nested(124)],
    [false],
  ];
  const ids = await Promise.all(cases.map((_, index) => queue.trigger(index)));
  queue.work(({ payload }) => cases[payload][0], { concurrency: cases.length });
  for (const [index, [output, error]] of cases.entries()) {
    const run = await queue.reach(ids[index], error ? 'failed' : 'succeeded');
    assert.equal(run.attempts.length, 1);
    if (error) assert.match(run.attempts[0].error, error);
    else assert.deepEqual(run.output, output);
  }
});

test('the next attempt gets the last checkpoint, even one that the handler did not wait for', async (t) => {
  const queue = await createQueue(t, node.endpoint);
  queue.work(async (job) => {
    if (job.attempt === 2) return job.checkpoint;
    assert.throws(() => job.saveCheckpoint('x'.repeat(70_000)), /invalid checkpoint/);
    assert.throws(() => job.setProgress(2), /progress must be a number from 0 to 1/);
    await assert.rejects(job.saveCheckpoint({ '$serde_json::private::RawValue': 1 }), /was not saved/);
    await Promise.all([job.saveCheckpoint(1), job.saveCheckpoint(2)]);
    void job.saveCheckpoint(0);
    throw new Error('once more');
  });
  const { output, attempts } = await queue.reach(await queue.trigger(), 'succeeded');
  assert.deepEqual([output, attempts[0].error], [0, 'once more']);
});

test('progress is reported, and a cancellation aborts the signal and leaves the grace period', async (t) => {
  const queue = await createQueue(t, node.endpoint);
  const id = await queue.trigger();
  const saved = gate();
  const handler = async (job) => {
    job.setProgress(1 / 3);
    await aborted(job.signal);
    await job.saveCheckpoint('still held');
    saved.open(job.signal.reason.message);
  };
  queue.work(handler, { lease: 6 });
  await waitFor('progress', async () => (await queue.client.getRun(id)).progress === 0.333);
  await queue.client.cancelRun(id, { grace: '1m' });
  assert.match(await saved, /the run was cancelled/);
  assert.equal((await queue.client.waitForRun(id)).state, 'cancelled');
});

test('bad options and registrations are rejected', async () => {
  const create = (options) => new Worker(node.endpoint, { queues: ['q'], ...options });
  for (const [options, message] of [
    [{ queues: 'mail' }, /queues must be a list/],
    [{ queues: ['a b'] }, /not a queue's name/],
    [{ lease: 30_000 }, /lease must be a number from 1 to 60/],
    [{ concurrency: 0 }, /concurrency must be/],
    [{ concurrency: 1.5 }, /must be an integer/],
    [{ name: '' }, /worker's name/],
    [{ capacity: 8 }, /unknown option "capacity"/],
  ]) {
    assert.throws(() => create(options), message);
  }
  assert.throws(() => create().task('a'), /is not a function/);
  for (const generator of [function* () {}, async function* () {}]) {
    assert.throws(() => create().task('a', generator), /is a generator function/);
  }
  assert.throws(() => create().task('a', String).task('a', String), /already a handler/);
  await assert.rejects(create().run(), /has no handler/);
});
