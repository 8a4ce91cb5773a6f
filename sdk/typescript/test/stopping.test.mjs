// A worker's process: its preloads, handlers that do not stop, and the signals that end it.
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, describe, test } from 'node:test';
import { setTimeout } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';

import { removePreloads } from '../dist/worker/preloads.js';
import { aborted, createQueue, gate, ONCE } from './support/jobs.mjs';
import { startNode, stopProcess, waitFor } from './support/node.mjs';

const node = await startNode();
after(node.stop);

/** Runs `code` as a process, in which `create(options)` returns a worker for this queue. */
function spawnProgram(t, queue, code, variables) {
  const program = `import { once } from 'node:events';
    import { createServer } from 'node:http';
    import { setTimeout } from 'node:timers/promises';
    import { Worker } from 'campanile';
    const create = (options) => new Worker('${node.endpoint}', { queues: ['${queue.name}'], ...options });
    ${code}`;
  const cwd = fileURLToPath(new URL('..', import.meta.url));
  const child = spawn(process.execPath, ['--input-type=module', '-e', program], {
    cwd,
    env: { ...process.env, ...variables },
  });
  t.after(() => stopProcess(child));
  let output = '';
  for (const stream of [child.stdout, child.stderr]) stream.on('data', (chunk) => (output += chunk));
  const printed = (text) => waitFor(`"${text}"`, () => output.includes(text));
  return { child, printed, exit: once(child, 'close') };
}

test('only the preloads are removed from NODE_OPTIONS', () => {
  const kept = '--tls-min-v1.3 --title "a \\" --require b"';
  for (const preload of ['-r a', '--require="a b"', '"--import" "a b"', '--loader=a', '--experimental_loader  a']) {
    assert.equal(removePreloads(`${preload} ${kept} ${preload}`), kept);
  }
});

test('the lease thread does not load the preloads of NODE_OPTIONS again', async (t) => {
  const queue = await createQueue(t, node.endpoint);
  const id = await queue.trigger();
  const file = join(node.directory, 'main only.cjs');
  writeFileSync(file, `require('node:assert').ok(require('node:worker_threads').isMainThread);`);
  const NODE_OPTIONS = `--require "${file}" --title=worker --import="${file}"`;
  const code = 'const worker = create().default(() => (worker.drain(), process.env.NODE_OPTIONS)); await worker.run();';
  assert.deepEqual(await spawnProgram(t, queue, code, { NODE_OPTIONS }).exit, [0, null]);
  assert.equal((await queue.client.getRun(id)).output, NODE_OPTIONS);
});

// These tests mostly wait for the worker's own timers.
describe('stopping', { concurrency: true }, () => {
  test('a hung handler is reported and loses its slot, and a drain does not wait for it', async (t) => {
    const queue = await createQueue(t, node.endpoint, { timeout: '2s', ...ONCE });
    const hung = await queue.trigger('hang');
    const next = await queue.trigger();
    const started = gate();
    const handler = (job) => job.payload && (started.open(job), gate());
    const { worker, stopped } = queue.work(handler, { hungAfter: 0.1 });
    await queue.reach(next, 'succeeded');
    assert.match(
      queue.errors.join(),
      new RegExp(`the handler of run ${hung} \\(task "${queue.name}"\\) has not ended`),
    );
    assert.equal((await queue.client.getRun(hung)).state, 'timed_out');
    await assert.rejects((await started).saveCheckpoint(1), /the attempt has ended/);
    worker.drain();
    await stopped;
  });

  test('a run does not start while its earlier attempt still executes, and loses no attempt', async (t) => {
    const queue = await createQueue(t, node.endpoint, { timeout: '2s' });
    const id = await queue.trigger();
    const finish = gate();
    const attempts = [];
    queue.work(({ attempt }) => (attempts.push(attempt), finish), { concurrency: 8, hungAfter: 0.1 });
    await waitFor('the report', () => queue.errors.some((message) => message.includes('attempt 1 still executes')));
    assert.deepEqual(attempts, [1]);
    finish.open();
    await queue.reach(id, 'succeeded');
    assert.deepEqual(attempts, [1, 2]);
  });

  test('a handler that outlasts its timeout keeps its run until it ends, and has then timed out', async (t) => {
    const queue = await createQueue(t, node.endpoint, { timeout: '2s' });
    const id = await queue.trigger();
    const told = gate();
    const finish = gate();
    const handler = (job) => job.attempt > 1 || (told.open(job), finish);
    queue.work(handler, { concurrency: 2, hungAfter: 60, lease: 3 });
    const job = await told;
    await waitFor('the timeout', () => job.cancelled);
    // The delayed job shows that the cluster's clock is well past the timeout.
    await queue.reach(await queue.trigger(null, { delay: '2s' }), 'running');
    await job.saveCheckpoint('held');
    assert.deepEqual((await queue.client.getRun(id)).attempts, []);
    finish.open();
    const { attempts } = await queue.reach(id, 'succeeded');
    assert.deepEqual(
      attempts.map(({ result }) => result),
      ['timed_out', 'succeeded'],
    );
  });

  test('a success after the timeout is a timeout, also if the handler never looks at its signal', async (t) => {
    const queue = await createQueue(t, node.endpoint, { timeout: '1s', ...ONCE });
    const id = await queue.trigger();
    queue.work(() => setTimeout(1500, 'late'), { hungAfter: 600 });
    assert.equal((await queue.client.waitForRun(id, { timeout: 60 })).state, 'timed_out');
    assert.match(await waitFor('the report', () => queue.errors[0]), /failed for good: .* reached its timeout/);
  });

  test('a cancelled handler keeps its concurrency key until it ends', async (t) => {
    const queue = await createQueue(t, node.endpoint, { concurrency: { key: 'cancelled', limit: 1 } });
    const first = await queue.trigger('slow');
    const second = await queue.trigger();
    const started = gate();
    const finish = gate();
    queue.work((job) => job.payload && (started.open(job), finish), { concurrency: 2, hungAfter: 60 });
    const job = await started;
    await queue.client.cancelRun(first);
    await aborted(job.signal);
    await job.saveCheckpoint('held');
    assert.equal((await queue.client.getRun(second)).state, 'pending');
    finish.open();
    await queue.reach(second, 'succeeded');
    assert.equal((await queue.client.getRun(first)).state, 'cancelled');
  });

  test('a drain reports the handlers that ignore its timeout', async (t) => {
    const queue = await createQueue(t, node.endpoint);
    const id = await queue.trigger();
    const started = gate();
    const finish = gate();
    const { worker } = queue.work(() => (started.open(), finish), { drainTimeout: 0, hungAfter: 0.1 });
    await started;
    worker.drain();
    await waitFor('the report', () => queue.errors.some((message) => message.includes(`drain waits for run ${id}`)));
    finish.open();
    assert.equal((await queue.reach(id, 'succeeded')).attempt, 1);
  });

  test('a handler that blocks the event loop after its timeout is logged, and ends the process', async (t) => {
    const queue = await createQueue(t, node.endpoint, { timeout: '2s' });
    const id = await queue.trigger();
    const block = 'Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0)';
    const { printed, exit } = spawnProgram(t, queue, `await create({ hungAfter: 0.1 }).default(() => ${block}).run();`);
    await printed(`the handler of run ${id} has not stopped, and the event loop is blocked`);
    assert.deepEqual(await exit, [null, 'SIGKILL']);
  });

  test('a signal that arrives twice at once, as under npm, lets the job finish', async (t) => {
    const queue = await createQueue(t, node.endpoint);
    const id = await queue.trigger();
    const code = `await create().default(async (job) => {
      process.kill(process.pid, 'SIGINT');
      await once(process, 'SIGINT');
      process.kill(process.pid, 'SIGINT');
      await job.saveCheckpoint(1);
    }).run();`;
    assert.deepEqual(await spawnProgram(t, queue, code).exit, [0, null]);
    assert.equal((await queue.client.getRun(id)).state, 'succeeded');
  });

  test('a later signal ends the process and its heartbeats', async (t) => {
    const queue = await createQueue(t, node.endpoint);
    const id = await queue.trigger();
    const code = `await create({ lease: 3 }).default(() => (console.log('started'), new Promise(() => {}))).run();`;
    const { child, printed } = spawnProgram(t, queue, code);
    await printed('started');
    await waitFor('the exit', () => !child.kill('SIGTERM'));
    assert.equal(child.signalCode, 'SIGTERM');
    await waitFor('the lease to expire', async () => (await queue.client.getRun(id)).attempts.length === 1);
  });

  test('beside a server, SIGTERM ends the process once all workers have drained', async (t) => {
    const queue = await createQueue(t, node.endpoint);
    const id = await queue.trigger();
    const code = `createServer().listen(0, '127.0.0.1');
      const handler = async () => {
        process.kill(process.pid, 'SIGTERM');
        // The idle worker stops listening when its time to clean up is over.
        while (globalThis[Symbol.for('campanile.signalListeners')].size > 1) await setTimeout(50);
      };
      await Promise.all([create().default(handler).run(), create().default(handler).run()]);
      console.log('cleaned up');`;
    const { printed, exit } = spawnProgram(t, queue, code);
    assert.deepEqual(await exit, [null, 'SIGTERM']);
    await printed('cleaned up');
    assert.equal((await queue.client.getRun(id)).state, 'succeeded');
  });

  test('a program that listens for the signal decides itself when to end', async (t) => {
    const queue = await createQueue(t, node.endpoint);
    await queue.trigger();
    const code = `process.once('SIGTERM', () => undefined);
      await create().default(() => process.kill(process.pid, 'SIGTERM')).run();
      while (globalThis[Symbol.for('campanile.signalListeners')].size > 0) await setTimeout(50);
      process.exitCode = 7;`;
    assert.deepEqual(await spawnProgram(t, queue, code).exit, [7, null]);
  });
});
