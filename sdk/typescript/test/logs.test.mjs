// The logs of runs: `job.log` and the adapters for loggers. tests/conformance checks how lines are sent.
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { setImmediate } from 'node:timers/promises';

import { callHandler, captureConsole, jobLogStream } from 'campanile';

import { collectWarnings, createQueue, gate, ONCE } from './support/jobs.mjs';
import { startNode, stopProcess, waitFor } from './support/node.mjs';

const node = await startNode();
after(node.stop);

const textOf = (lines) => lines.map(({ text }) => text).join('');
const range = (from, to) => Array.from({ length: to - from }, (_, index) => from + index);

/** Waits until a run's log ends with this text, and returns its lines. */
function linesUpTo(queue, id, end) {
  return waitFor(`the log of ${id}`, async () => {
    const log = await queue.client.runLogs(id).catch(({ code }) => assert.equal(code, 'log_not_found'));
    return log && textOf(log.items).endsWith(end) && log.items;
  });
}

test('the console and the stream keep concurrent jobs apart', async (t) => {
  const printed = t.mock.fn();
  for (const name of ['log', 'warn']) t.mock.method(console, name, printed);
  // Like winston with a slow transport, this logger passes its entries on in the context of another job.
  const held = [];
  const logger = { write: (entry) => held.push(entry) };
  const restore = captureConsole();
  const stream = jobLogStream(logger);
  const warnings = collectWarnings(t);
  assert.equal(captureConsole(), restore);
  const queue = await createQueue(t, node.endpoint, ONCE);
  const ids = await Promise.all(range(0, 8).map(() => queue.trigger()));
  const allStarted = gate();
  let started = 0;
  const handler = async ({ runId }) => {
    console.log('start %s', runId);
    if (++started === ids.length) allStarted.open();
    await allStarted;
    stream.write(`text ${runId}\n`);
    logger.write({ [Symbol.for('level')]: 'warn', [Symbol.for('message')]: `winston ${runId}` });
    await setImmediate();
    for (const entry of held.splice(0)) stream.write(entry);
    stream.write({ [Symbol.for('message')]: 'of an unknown job' });
    stream.write(Buffer.from([0xff, 10]));
    console.warn('end', runId);
  };
  queue.work(handler, { concurrency: ids.length });
  await allStarted;
  console.log('in no job');
  stream.write('in no job\n');
  for (const id of ids) {
    assert.deepEqual(await linesUpTo(queue, id, `end ${id}\n`), [
      { number: 0, text: `start ${id}\n` },
      { number: 1, text: `text ${id}\n` },
      { number: 2, text: `winston ${id}\n`, error: true },
      { number: 3, text: '\ufffd\n' },
      { number: 4, text: `end ${id}\n`, error: true },
    ]);
  }
  assert.equal(printed.mock.callCount(), 2 * ids.length + 1);
  assert.equal(warnings.length, 1);
  restore();
  assert.ok(console.log.mock);
});

test('values are formatted, invalid text is repaired, and a job that has ended logs nothing', async (t) => {
  const queue = await createQueue(t, node.endpoint);
  let ended;
  queue.work((job) => {
    ended?.log('after the end');
    ended = job;
    job.log('first %d', 1, { a: null });
    job.log('a\udcff\n');
    job.log('%s', { toString: assert.fail });
  });
  const expected = 'first 1 { a: null }\na\ufffd\na value that cannot be printed\n';
  const ids = [await queue.trigger(), await queue.trigger()];
  for (const id of ids.toReversed()) assert.equal(textOf(await linesUpTo(queue, id, expected)), expected);
  assert.deepEqual(queue.errors, []);
});

test('a flood keeps its end in bounded memory, and lines pass a blocked event loop', async (t) => {
  const queue = await createQueue(t, node.endpoint, ONCE);
  const file = join(node.directory, 'flood');
  const program = `import { existsSync } from 'node:fs';
    import { Worker } from 'campanile';
    const worker = new Worker('${node.endpoint}', { queues: ['${queue.name}'], lease: 6 });
    await worker.default((job) => {
      job.log('one');
      job.log('two');
      while (!existsSync(job.payload)) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 20);
      for (let number = 2; number < 50_000; number++) job.log(number, 'x'.repeat(10_000));
      worker.drain();
      return process.resourceUsage().maxRSS;
    }).run();`;
  const child = spawn(process.execPath, ['--input-type=module', '-e', program], { stdio: 'inherit' });
  t.after(() => stopProcess(child));
  const exited = once(child, 'exit');
  const id = await queue.trigger(file);
  await linesUpTo(queue, id, 'one\ntwo\n');
  writeFileSync(file, '');
  assert.deepEqual(await exited, [0, null]);
  const { output: kibibytes } = await queue.reach(id, 'succeeded');
  assert.ok(kibibytes < 350_000, `the worker used ${kibibytes} KiB for 500 MB of lines`);
  await linesUpTo(queue, id, `49999 ${'x'.repeat(10_000)}\n`);
});

test('callHandler ignores lines, unless it is given a log', async (t) => {
  const handler = (job) => job.log('line', 1) ?? 7;
  const log = t.mock.fn();
  assert.deepEqual([await callHandler(handler, null), await callHandler(handler, null, { log })], [7, 7]);
  assert.deepEqual(log.mock.calls[0].arguments, ['line', 1]);
});
