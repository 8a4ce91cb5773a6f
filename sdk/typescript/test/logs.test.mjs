// The logs of runs: `job.log`, the adapters for loggers, and nodes that do not take the lines.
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
import { startProxy } from './support/proxy.mjs';

const node = await startNode();
after(node.stop);

const isLog = ({ url }) => url.endsWith('/logs');
const textOf = (lines) => lines.map(({ text }) => text).join('');
const range = (from, to) => Array.from({ length: to - from }, (_, index) => from + index);

/** Starts a proxy that gives log requests to `decide`. */
function startLogProxy(decide) {
  return startProxy(node.endpoint, (request, forward) => (isLog(request) ? decide(forward) : forward()));
}

/** Waits until a run's log ends with this text, and returns its lines. */
function linesUpTo(queue, id, end, attempt) {
  return waitFor(`the log of ${id}`, async () => {
    const log = await queue.client.runLogs(id, { attempt }).catch(({ code }) => assert.equal(code, 'log_not_found'));
    return log && textOf(log.items).endsWith(end) && log.items;
  });
}

test('lines appear while the job runs, and the last ones are sent before its result', async (t) => {
  const queue = await createQueue(t, node.endpoint);
  const proxy = await startLogProxy((forward) => forward());
  const proceed = gate();
  let ended;
  const handler = async (job) => {
    ended?.log('after the end');
    if (job.payload === 'silent') return;
    ended = job;
    job.log('first %d', 1, { a: null });
    await proceed;
    for (const number of range(0, 100)) job.log(`${number}\n`);
  };
  queue.work(handler, { endpoints: proxy.endpoint });
  const id = await queue.trigger();
  await linesUpTo(queue, id, 'first 1 { a: null }\n');
  proceed.open();
  assert.equal((await queue.reach(id, 'succeeded')).output_tail, undefined);
  await queue.reach(await queue.trigger('silent'), 'succeeded');
  const lines = await linesUpTo(queue, id, '99\n');
  assert.equal(textOf(lines.slice(1)), `${range(0, 100).join('\n')}\n`);
  const completion = proxy.requests.findIndex(({ body }) => body.includes('"succeed"'));
  assert.ok(proxy.requests.findLastIndex(isLog) < completion);
});

test('each attempt has its own log, and a failure keeps the tail', async (t) => {
  const queue = await createQueue(t, node.endpoint, { retry: { max_attempts: 2, initial: '10ms' } });
  queue.work(async (job) => {
    if (job.payload) job.log('€'.repeat(9000), 'in attempt', job.attempt);
    throw new Error('no');
  });
  const run = await queue.reach(await queue.trigger(true), 'failed');
  assert.equal(run.output_tail, `${'€'.repeat(1360)} in attempt 2\n`);
  assert.match(run.stack, /^Error: no/);
  assert.equal(textOf(await linesUpTo(queue, run.id, '\n', 2)), `${'€'.repeat(9000)} in attempt 2\n`);
  assert.equal((await queue.reach(await queue.trigger(false), 'failed')).output_tail, undefined);
});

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

test('invalid text is repaired, and text that exceeds a request is split', async (t) => {
  const queue = await createQueue(t, node.endpoint);
  queue.work((job) => {
    job.log('a\udcff');
    job.log('%s', { toString: assert.fail });
    job.log('\0'.repeat(200_000));
  });
  const lines = await linesUpTo(queue, await queue.trigger(), '\0\n');
  assert.equal(textOf(lines), `a\ufffd\na value that cannot be printed\n${'\0'.repeat(200_000)}\n`);
  assert.deepEqual(queue.errors, []);
});

test('a flood keeps its start and its end in bounded memory, and lines pass a blocked event loop', async (t) => {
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
  const numbers = (await linesUpTo(queue, id, `49999 ${'x'.repeat(10_000)}\n`)).map(({ number }) => number);
  assert.deepEqual([...numbers.slice(0, 3), ...numbers.slice(-20)], [0, 1, 2, ...range(49_980, 50_000)]);
});

test('a stale token is reported once, and its lines are dropped', async (t) => {
  const queue = await createQueue(t, node.endpoint);
  const started = gate();
  const takenOver = gate();
  let isCutOff = false;
  const proxy = await startProxy(node.endpoint, ({ url }, forward) =>
    isCutOff && url.endsWith('/heartbeats') ? undefined : forward(),
  );
  const refusals = () => queue.errors.filter((message) => message.startsWith('the rest of the log'));
  const stale = async (job) => {
    isCutOff = true;
    started.open();
    await takenOver;
    job.log('stale');
    await waitFor('the refusal', () => refusals().length);
    job.log('dropped');
  };
  const { worker, stopped } = queue.work(stale, { endpoints: proxy.endpoint, lease: 3, hungAfter: 600 });
  const id = await queue.trigger();
  await started;
  queue.work((job) => job.log('current'));
  await queue.reach(id, 'succeeded');
  takenOver.open();
  worker.drain();
  await stopped;
  assert.deepEqual([refusals().length, proxy.requests.filter(isLog).length], [1, 1]);
  assert.equal(textOf(await linesUpTo(queue, id, '\n')), 'current\n');
});

test('results do not wait while log requests fail, and the lines follow', async (t) => {
  const queue = await createQueue(t, node.endpoint);
  let isBack = false;
  const proxy = await startLogProxy((forward) => (isBack ? forward() : undefined));
  queue.work((job) => job.log(job.runId), { endpoints: proxy.endpoint });
  const ids = [await queue.trigger(), await queue.trigger(), await queue.trigger()];
  for (const id of ids) await queue.reach(id, 'succeeded');
  isBack = true;
  for (const id of ids) assert.equal(textOf(await linesUpTo(queue, id, '\n')), `${id}\n`);
  assert.match(queue.errors[0], /^a log request failed/);
});

test('lines go to the next node if one is away', async (t) => {
  const queue = await createQueue(t, node.endpoint);
  const away = await startLogProxy(() => undefined);
  queue.work((job) => job.log('line'), { endpoints: [away.endpoint, node.endpoint] });
  for (const id of [await queue.trigger(), await queue.trigger()]) await linesUpTo(queue, id, 'line\n');
  assert.deepEqual([away.requests.filter(isLog).length, queue.errors], [1, []]);
});

test('a log request without an answer holds back neither the result nor the stop', async (t) => {
  const queue = await createQueue(t, node.endpoint);
  const proxy = await startLogProxy(() => gate());
  const { worker, stopped } = queue.work((job) => job.log('line'), { endpoints: proxy.endpoint });
  await queue.reach(await queue.trigger(), 'succeeded');
  worker.drain();
  await stopped;
  assert.deepEqual([proxy.requests.filter(isLog).length, queue.errors], [1, []]);
});

test('callHandler ignores lines, unless it is given a log', async (t) => {
  const handler = (job) => job.log('line', 1) ?? 7;
  const log = t.mock.fn();
  assert.deepEqual([await callHandler(handler, null), await callHandler(handler, null, { log })], [7, 7]);
  assert.deepEqual(log.mock.calls[0].arguments, ['line', 1]);
});
