// Calls a handler in a test, without a cluster.
import { warn } from '../errors.js';
import { NO_STEPS } from '../functions/steps.js';
import { encodeCheckpoint, encodeProgress } from '../worker/attempt.js';
import type { JobHandler, RunningJob } from '../worker/job.js';
import { encodeOutput } from '../worker/results.js';
import { parse, throughJson, type Output } from './schema.js';
import type { Task } from './task.js';
import { TestSteps, type StepAnswers } from './test-steps.js';

type JobFields = Partial<Omit<RunningJob, 'payload' | 'cancelled'>> & StepAnswers;

/**
 * Calls the handler of a task or of a worker, and returns its result or throws its error. The payload and the result
 * pass through JSON and the task's schemas, as in a cluster. `fields` replace those of a first attempt's job.
 *
 * The call passes no middleware. A durable function runs once from top to end: its bodies run, its sleeps end at once,
 * and its waits and calls get `signals` and `calls`. The handler of a worker is a function if `durable` is true.
 */
export function callHandler<Input, Result>(
  task: Task<Input, Result>,
  payload: NoInfer<Input>,
  fields?: JobFields,
): Promise<Result>;
export function callHandler<Payload, Returned>(
  handler: (job: RunningJob<Payload, never>) => Returned,
  payload: NoInfer<Payload>,
  fields?: JobFields & { durable?: boolean },
): Promise<Output<Awaited<Returned>>>;
export async function callHandler(
  target: Task | ((job: never) => unknown),
  payload: unknown,
  { durable, signals, calls, ...fields }: JobFields & { durable?: boolean } = {},
): Promise<unknown> {
  const task: Pick<Task, 'name' | 'handler' | 'values'> =
    typeof target === 'function' ? { name: 'test', handler: target as JobHandler, values: {} } : target;
  const signal = fields.signal ?? new AbortController().signal;
  const job: RunningJob = {
    task: task.name,
    step: undefined,
    queue: 'test',
    runId: 'r1',
    firstRunId: fields.runId ?? 'r1',
    attempt: 1,
    isLastAttempt: false,
    labels: {},
    fencingToken: 1,
    occurrence: `test-${crypto.randomUUID()}`,
    scheduledAt: new Date(),
    workflow: undefined,
    event: undefined,
    part: undefined,
    traceparent: undefined,
    tracestate: undefined,
    checkpoint: undefined,
    setProgress: (fraction, data) => void encodeProgress(fraction, data),
    log: () => undefined,
    steps: NO_STEPS,
    ...fields,
    payload: throughJson(payload ?? task.values.payload),
    signal,
    get cancelled() {
      return signal.aborted;
    },
    saveCheckpoint(checkpoint) {
      const stored: unknown = JSON.parse(encodeCheckpoint(checkpoint));
      return Promise.resolve(fields.saveCheckpoint?.(stored));
    },
  };
  const declared = task.values.durable;
  const returned =
    (durable || declared) && !fields.steps
      ? new TestSteps(job.occurrence, { signals, calls }, declared && (declared.calls ?? [])).run((steps) =>
          task.handler(Object.assign(job, { steps })),
        )
      : task.handler(job);
  const output = encodeOutput(await returned, warn);
  return parse(task.values.resultSchema, JSON.parse(output ?? 'null'), 'the result');
}
