// The worker that tests/conformance drives. `payload.do` selects what the handler does.
//
//     node conformance-worker.mjs ENDPOINTS QUEUE LEASE_SECONDS CONCURRENCY [TOKEN_FILE]
//     node conformance-worker.mjs ENDPOINTS SCRIPT
import { existsSync, readFile, writeSync } from 'node:fs';
import { setTimeout } from 'node:timers/promises';

import { PermanentError, Throttled, Worker } from 'campanile';

import { runScript } from './conformance-app.mjs';
import { runFunction } from './conformance-function.mjs';

const POLL_MS = 20;

/** Writes synchronously, so that the line appears before the handler blocks the event loop. */
function print(event, job, fields) {
  writeSync(1, `${JSON.stringify({ event, run: job.runId, attempt: job.attempt, ...fields })}\n`);
}

function blockUntil(file) {
  const cell = new Int32Array(new SharedArrayBuffer(4));
  while (!existsSync(file)) Atomics.wait(cell, 0, 0, POLL_MS);
}

const actions = {
  echo: ({ payload, task, attempt, traceparent = null }) => ({ payload, task, attempt, traceparent }),
  fail({ payload, attempt }) {
    if (attempt <= payload.times) throw new Error('asked to fail');
    return { attempt };
  },
  fatal() {
    throw new PermanentError('asked to stop');
  },
  block({ payload, attempt }) {
    for (let thread = 0; payload.pipe && thread < 32; thread++) readFile(payload.pipe, () => undefined);
    blockUntil(payload.file);
    return { attempt };
  },
  async wait(job) {
    job.setProgress(0.5);
    while (!job.cancelled) {
      if (existsSync(job.payload.file)) return { attempt: job.attempt };
      await setTimeout(POLL_MS);
    }
    print('cancelled', job);
    throw job.signal.reason;
  },
  progress({ payload, attempt, setProgress }) {
    for (const { fraction, data, file } of payload.reports) {
      setProgress(fraction, data);
      if (file) blockUntil(file);
    }
    return payload.fatal ? actions.fatal() : { attempt };
  },
  throttle({ payload, attempt }) {
    if (!existsSync(payload.file)) throw new Throttled(payload.ms / 1000);
    return { attempt };
  },
  async checkpoint(job) {
    if (job.checkpoint !== undefined) return { resumed: job.checkpoint };
    await job.saveCheckpoint({ step: 1 });
    throw new Error('asked to fail after a checkpoint');
  },
};

function work(endpoints, queue, lease, concurrency, tokenFile) {
  const worker = new Worker(endpoints, { queues: [queue], lease: +lease, concurrency: +concurrency, tokenFile });
  worker.default(async (job) => {
    print('start', job);
    try {
      return await actions[job.payload.do](job);
    } finally {
      print('end', job);
    }
  });
  for (const task of (process.env.CONFORMANCE_FUNCTIONS ?? '').split(',').filter(Boolean)) {
    worker.task(task, (job) => runFunction(job, print), {
      durable: true,
      changed: ['changed', 'changed-wait', 'llm-*.ask'],
    });
  }
  return worker.run();
}

const [endpoints, ...rest] = process.argv.slice(2);
await (rest.length === 1 ? runScript(endpoints, JSON.parse(rest[0])) : work(endpoints, ...rest));
