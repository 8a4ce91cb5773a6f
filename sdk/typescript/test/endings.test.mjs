// What a worker reports about the end of an attempt.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { after, describe, test } from 'node:test';

import { DeadRunError, PermanentError, Release, RetryLater } from 'campanile';

import { aborted, createQueue, gate, ONCE } from './support/jobs.mjs';
import { startNode, waitFor } from './support/node.mjs';
import { problem, startProxy } from './support/proxy.mjs';

const node = await startNode();
after(node.stop);

const broken = new Error('broken');
const throwing = (error) => () => Promise.reject(error);
const untilStopped = ({ signal }) => aborted(signal).then(() => signal.throwIfAborted());

/** Starts one job. `finish` waits until its run is in a state and the worker has stopped, and returns the run's errors. */
async function start(t, definition, handler, options) {
  const queue = await createQueue(t, node.endpoint, definition);
  const id = await queue.trigger();
  const errors = [];
  const onError = (error) => new RegExp(`^(attempt \\d of )?run ${id} `).test(error.message) && errors.push(error);
  const { worker, stopped } = queue.work(handler, { onError, hungAfter: 0.1, ...options });
  async function finish(...states) {
    assert.ok(states.includes((await queue.client.waitForRun(id)).state));
    // A drain would not wait for the cluster's verdict on a timeout.
    if (states.includes('timed_out')) await waitFor('the report', () => errors.length);
    worker.drain();
    await stopped;
    return errors;
  }
  return { ...queue, id, finish };
}

async function checkDead(t, definition, handler, reason, options) {
  const { id, name, finish } = await start(t, definition, handler, options);
  const [error, ...others] = await finish('failed', 'timed_out');
  assert.deepEqual([error instanceof DeadRunError, error.runId, error.task, others], [true, id, name, []]);
  assert.match(error.message, reason);
  return error;
}

describe('endings', { concurrency: true }, () => {
  test('a run that fails for good is reported once, with its cause', async (t) => {
    assert.equal((await checkDead(t, ONCE, throwing(broken), /for good: broken$/)).cause, broken);
    await checkDead(t, {}, throwing(new PermanentError('no customer')), /no customer/);
    await checkDead(t, ONCE, throwing(new RetryLater('busy', 1)), /busy/);
    await checkDead(t, {}, () => 'x'.repeat(600_000), /invalid output: too large/);
    await checkDead(t, {}, () => 1n, /invalid output/);
    await checkDead(t, { delivery: 'at_most_once', ...ONCE }, throwing(new Release()), /released/);
  });

  test('a failure is the last if the retry would come after the deadline', (t) =>
    checkDead(t, { deadline: '10m', retry: { initial: '1h', max: '1h' } }, throwing(broken), /broken/));

  test('a last timeout is reported, whether the handler stops or hangs', async (t) => {
    const check = (handler) => checkDead(t, { timeout: '3s', ...ONCE }, handler, /reached its timeout/);
    await Promise.all([untilStopped, gate].map(check));
  });

  test('a timeout with attempts left is the last if the deadline allows no retry', async (t) => {
    const definition = { timeout: '3s', deadline: '10m', retry: { initial: '1h', max: '1h' } };
    await Promise.all([untilStopped, gate].map((handler) => checkDead(t, definition, handler, /reached its timeout/)));
  });

  test('an output that the cluster rejects is reported as the cause', async (t) => {
    const { endpoint } = await startProxy(node.endpoint, ({ body }, forward) =>
      body.includes('"output":"large"') ? { status: 413 } : forward(),
    );
    await checkDead(t, {}, () => 'large', /the cluster rejected the output/, { endpoints: endpoint });
  });

  test('a failure that is retried is no dead run, and a cancellation is no failure', async (t) => {
    const retried = await start(t, {}, ({ attempt }) => attempt === 1 && Promise.reject(broken));
    const [error, ...others] = await retried.finish('succeeded');
    assert.deepEqual([error instanceof DeadRunError, error.cause, others], [false, broken, []]);
    for (const options of [{}, { grace: '1h' }]) {
      const started = gate();
      const { client, id, finish } = await start(t, ONCE, (job) => (started.open(), untilStopped(job)), { lease: 6 });
      await started;
      await client.cancelRun(id, options);
      assert.deepEqual(await finish('cancelled'), []);
    }
  });

  test('a success is no dead run if a heartbeat hears of its end first', async (t) => {
    let hasHeard = false;
    const { endpoint } = await startProxy(node.endpoint, async ({ url }, forward) => {
      const response = await forward();
      hasHeard ||= response.body.includes('"state":"cancel"');
      return url.endsWith('/completions') && !hasHeard ? problem(503, 'outcome_unknown') : response;
    });
    const { finish } = await start(t, ONCE, () => 1, { endpoints: endpoint, lease: 6 });
    await waitFor('the heartbeat', () => hasHeard);
    assert.deepEqual(await finish('succeeded'), []);
  });

  test('middleware sees an invalid output, and cannot turn it into a retry', async (t) => {
    const replace = (_, next) => next().catch((cause) => Promise.reject(new Error('replaced', { cause })));
    await checkDead(t, {}, () => NaN, /replaced: invalid output/, { register: (worker) => worker.aroundJob(replace) });
  });
});

test('a result that comes after the deadline has ended the run is reported', (t) => {
  const blockUntilEnd = ({ runId }) => {
    const url = `${node.endpoint}/v1/namespaces/default/runs/${runId}?wait=50s`;
    execFileSync(process.execPath, ['-e', `fetch('${url}').then(() => process.exit())`]);
  };
  return checkDead(t, { deadline: '4s', ...ONCE }, blockUntilEnd, /reached its timeout/, { hungAfter: 60 });
});

test('by default, only a dead run is logged as an error', async (t) => {
  const levels = [];
  for (const level of ['warn', 'error']) {
    t.mock.method(console, level, (text) => text.includes('broken\nError: broken') && levels.push(level));
  }
  const retry = { max_attempts: 2, initial: '10ms' };
  await (await start(t, { retry }, throwing(broken), { onError: undefined })).finish('failed');
  assert.deepEqual(levels, ['warn', 'error']);
});
