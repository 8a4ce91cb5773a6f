// The durable function of the conformance worker. tests/conformance/README.md describes its scripts.
import { existsSync, readFileSync } from 'node:fs';
import { setTimeout } from 'node:timers/promises';

import { PermanentError, Release, RetryLater, StepFailed, Throttled, WaitTimedOut } from 'campanile';

const ERRORS = {
  fail: () => new Error('asked to fail'),
  fatal: () => new PermanentError('asked to stop'),
  later: () => new RetryLater('asked to wait', '1h'),
  release: () => new Release('1h'),
  throttle: () => new Throttled('1h'),
};

export async function runFunction(job, print) {
  const { steps } = job;
  const results = [];

  const bodyOf = (op) => async (input, key) => {
    print('body', job, { step: op.name, key, last: job.isLastAttempt });
    while (op.file && !existsSync(op.file)) await setTimeout(20);
    const action = (op.attempt ?? job.attempt) === job.attempt && op.do;
    if (action in ERRORS) throw ERRORS[action]();
    if (action === 'text') return 'x'.repeat(op.bytes);
    if (action === 'not_json') return new Map();
    if (action === 'nest') await block(op.steps);
    return input;
  };

  const kinds = {
    run: (op) => steps.run(op.name, bodyOf(op), op.do === 'bad_input' ? new Map() : op.input),
    sleep: ({ name, ms }) => steps.sleep(name, ms / 1000),
    wait: ({ name, ms, prompt, input, signal }) =>
      steps.wait(name, { timeout: ms && ms / 1000, prompt, data: input, signal }),
    first_run: () => job.firstRunId,
    call: ({ name, task, input }) => steps.call(name, task, input),
    all: (op) => steps.all(op.steps.map((member) => kinds[member.op](member))),
  };

  const controls = {
    async loop(op) {
      for (let turn = 0; ; turn++) results.push(await kinds.run({ ...op, name: `${op.name}-${turn}` }));
    },
    async try(op) {
      try {
        await block(op.steps);
      } catch (error) {
        if (!(error instanceof StepFailed)) throw error;
        results.push({ failed: error.step, why: error.why, timed_out: error instanceof WaitTimedOut || undefined });
        await block(op.catch ?? []);
        if (op.rethrow) throw error;
      }
    },
    ignore: (op) => block(op.steps).catch(() => undefined),
    progress: ({ fraction, data }) => job.setProgress(fraction, data),
    log: ({ text }) => job.log(text),
    throw: () => Promise.reject(ERRORS.fatal()),
  };

  async function block(operations) {
    for (const op of operations) {
      if (op.op in kinds) results.push(await kinds[op.op](op));
      else await controls[op.op](op);
    }
  }

  const script = JSON.parse(readFileSync(job.payload.script, 'utf8'));
  print('start', job);
  try {
    await block(script);
    return results;
  } finally {
    print('end', job);
  }
}
