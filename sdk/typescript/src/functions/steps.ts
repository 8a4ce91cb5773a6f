// The public side of durable functions: the type of `job.steps`, and the options of a handler.
import type { Output, StandardSchema } from '../app/schema.js';
import { rejectUnknown } from '../checks.js';
import type { Duration } from '../time.js';

/** A body or a call. It starts when it is awaited, by itself or in `steps.all`. */
export interface Step<Result = unknown> extends Promise<Result> {
  readonly kind: 'run' | 'call';
}

export interface StepWaitOptions {
  timeout?: Duration;
  /** The question for the approver. */
  prompt?: string;
  /** What the approver sees. Default: the run's payload. */
  data?: unknown;
  /** Takes the next signal of this name, instead of the step's own. Those queue, so that a loop can listen for one name. */
  signal?: string;
}

/** What `steps.call` needs of an app's `Task`. */
export interface CallableTask<Input = unknown, Result = unknown> {
  readonly name: string;
  readonly values: { resultSchema?: StandardSchema };
  checkPayload(input: Input): Promise<unknown>;
  /** A step does not call this. It gives the type of the step's result. */
  run(id: string): { result(): Promise<Result> };
}

/**
 * The steps of one run, each with a name of its own. Await one at a time. A stored step returns its result, or throws
 * its `StepFailed`, and does nothing else.
 *
 * Steps that overlap, are nested or are never awaited fail the run. Their promises never settle, so no `finally` around
 * them runs. A step throws when the run begins to wait, so await your own async functions that have steps too. A body
 * that returns after the code has seen a stop (see `Job.signal`) stays in doubt, and runs again.
 */
export interface Steps {
  /**
   * Calls `body(...args, key)`, and stores its result. Until then the call may repeat, with the same key. A
   * `PermanentError` of the body becomes `StepFailed`, and any other error fails the attempt.
   */
  run<Args extends unknown[], Returned>(
    name: string,
    body: (...args: [...Args, key: string]) => Returned,
    ...args: Args
  ): Step<Output<Awaited<Returned>>>;
  /** A body may leave out the key, but must have no optional parameter in its place. */
  run<Args extends unknown[], Returned>(
    name: string,
    body: (...args: Args) => Returned,
    ...args: number extends Args['length'] ? never : Required<Args>
  ): Step<Output<Awaited<Returned>>>;
  /** Waits without holding the worker. A number is in seconds. */
  sleep(name: string, length: Duration): Promise<void>;
  /** Returns the output of the step's signal, unchecked. Throws `StepFailed` after a rejection, or `WaitTimedOut`. */
  wait<Signal = unknown>(name: string, options?: StepWaitOptions): Promise<Signal>;
  /** Runs a task of `durable.calls`, and returns its result. Throws `StepFailed` if that run fails. */
  call<Result = unknown>(name: string, task: string, payload?: unknown): Step<Result>;
  call<Input, Result>(
    name: string,
    task: CallableTask<Input, Result>,
    ...payload: undefined extends Input ? [payload?: NoInfer<Input>] : [payload: NoInfer<Input>]
  ): Step<Result>;
  /** Runs calls, and 16 bodies at a time. When all have ended, it returns their results or throws the first failure. */
  all<Members extends readonly Step[] | []>(
    steps: Members,
  ): Promise<{ -readonly [Index in keyof Members]: Awaited<Members[Index]> }>;
}

export function labelOf(name: unknown): string {
  return `step ${JSON.stringify(String(name).slice(0, 200))}`;
}

export interface DurableOptions {
  /** Gives the handler `job.steps`. Its task must be durable too. */
  durable?: boolean;
  /**
   * The steps that were inserted, removed or given another input since the function's live runs began. A `*` stands for
   * any text, as in `llm-*`.
   */
  changed?: readonly string[];
}

export function checkDurable({ durable = false, changed = [], ...rest }: DurableOptions): Required<DurableOptions> {
  rejectUnknown(rest);
  if (typeof durable !== 'boolean') throw new TypeError("durable must be true or false: calls are the task's");
  if (!Array.isArray(changed) || changed.some((name) => typeof name !== 'string')) {
    throw new TypeError('changed must be a list of the names of steps');
  }
  if (changed.length > 0 && !durable) throw new TypeError('changed needs durable');
  return { durable, changed };
}

/** Returns what matches the steps that an entry of `changed` names. */
export function patternOf(name: string): RegExp {
  return new RegExp(`^${name.split('*').map(RegExp.escape).join('.*')}$`, 's');
}

function refuse(): never {
  throw new Error('job.steps needs a worker whose handler has the option durable');
}

/** The `steps` of any other job. It has no fields of its own, so a copy of the job's data can still be serialized. */
export const NO_STEPS: Steps = Object.defineProperties(
  {} as Steps,
  Object.fromEntries(['run', 'sleep', 'wait', 'call', 'all'].map((method) => [method, { value: refuse }])),
);
