// The worker's options, their defaults and their limits.
import { randomBytes } from 'node:crypto';
import { hostname } from 'node:os';

import { checkRange } from '../checks.js';
import { OutboxError, stackOf } from '../errors.js';
import { resolveSettings, type ClientOptions, type Endpoints, type Settings } from '../http/settings.js';
import { kindOf } from '../values.js';
import { DeadRunError, WEEK_SECONDS } from './job.js';
import type { Weights } from './rotation.js';

export interface WorkerOptions extends ClientOptions {
  /** The 1 to 16 queues to claim from, in order of preference. They need not exist yet. */
  queues: readonly string[];
  /** Makes the queues take turns at being first, by weights from 1 to 100. A queue without one has 1. */
  weights?: Weights;
  /** Seconds for which the worker keeps a run without a successful heartbeat, from 1 to 60. Default: 30. */
  lease?: number;
  /**
   * The most handlers to run at a time, up to 1,000. Default: 1.
   *
   * While jobs take under 50 ms, up to 128 further runs wait in the worker, each for at most 0.1 s.
   */
  concurrency?: number;
  /** A name that no other process uses. Default: the host's name, the process id and a random part. */
  name?: string;
  /** The worker also gets the runs of tasks that require these labels. */
  labels?: Record<string, string>;
  /** Seconds after the start of a drain at which handlers are told to stop. Default and maximum: a week. */
  drainTimeout?: number;
  /**
   * Seconds that a handler has to end once its run is cancelled, timed out or lost. Default: 10.
   *
   * After a timeout or a cancel, the retry and the next job of its concurrency key wait this long for the handler, up to
   * an hour.
   */
  hungAfter?: number;
  /**
   * The signals that start a drain. Default: `SIGTERM` and `SIGINT`.
   *
   * Give `[]` to call `drain` yourself. A second signal ends the process at once, but is ignored within a second of the
   * first, because npm forwards a copy. If something such as an HTTP server keeps the process alive, the signal ends it
   * 5 seconds after the drain. To decide that yourself, listen for the signal too.
   */
  signals?: readonly string[];
  /**
   * Gets the errors of attempts, of calls to the cluster and of the outbox. The worker continues. A run that has failed for good gives a
   * `DeadRunError`. By default that goes to `console.error`, as does an error named `OutboxError`, which needs
   * somebody to act. The others go to `console.warn`.
   *
   * It gets each message at most once a minute.
   */
  onError?: (error: Error) => void;
}

/** What a worker has from its app. `relay` works on the outbox until the signal aborts, and never rejects. */
export interface AppParts {
  name?: string;
  relay?: (signal: AbortSignal, report: (error: Error) => void) => Promise<void>;
}

/** By the options that an app has made for its worker. */
export const appParts = new WeakMap<WorkerOptions, AppParts>();

export type WorkerSettings = Required<Omit<WorkerOptions, keyof ClientOptions | 'weights'>> & {
  client: Settings;
  weights: Weights | undefined;
};

const MAX_QUEUES = 16;
const QUEUE_NAME = /^[A-Za-z0-9][\w.:/-]{0,99}$/;

function printError(error: Error): void {
  const isDead = error instanceof DeadRunError;
  const stack = isDead || error.name === 'Error' ? stackOf(error.cause) : '';
  const level = isDead || error instanceof OutboxError ? 'error' : 'warn';
  console[level](`campanile worker: ${error.message}${stack && `\n${stack}`}`);
}

function checkWeights(weights: Weights, queues: readonly string[]): void {
  if (kindOf(weights) !== 'Object') throw new TypeError('weights must be an object such as { mail: 3 }');
  for (const [queue, weight] of Object.entries(weights)) {
    if (!queues.includes(queue)) throw new TypeError(`"${queue}" has a weight, but is not among the worker's queues`);
    checkRange(`the weight of "${queue}"`, weight, 1, 100);
    if (!Number.isInteger(weight)) throw new RangeError(`the weight of "${queue}" must be an integer, got ${weight}`);
  }
}

export function resolveWorkerSettings(endpoints: Endpoints | undefined, options: WorkerOptions): WorkerSettings {
  const {
    queues,
    weights,
    lease = 30,
    concurrency = 1,
    name = `${hostname().slice(0, 64)}-${process.pid}-${randomBytes(4).toString('hex')}`,
    labels = {},
    drainTimeout = WEEK_SECONDS,
    hungAfter = 10,
    signals = ['SIGTERM', 'SIGINT'],
    onError = printError,
    ...client
  } = { ...options };
  if (!Array.isArray(queues) || queues.length === 0 || queues.length > MAX_QUEUES) {
    throw new TypeError(`queues must be a list of 1 to ${MAX_QUEUES} names`);
  }
  for (const queue of queues) {
    if (typeof queue !== 'string' || !QUEUE_NAME.test(queue)) throw new TypeError(`"${queue}" is not a queue's name`);
  }
  if (weights !== undefined) checkWeights(weights, queues);
  // By default the cluster shortens a longer lease to a minute.
  checkRange('lease', lease, 1, 60);
  checkRange('concurrency', concurrency, 1, 1000);
  if (!Number.isInteger(concurrency)) throw new RangeError(`concurrency must be an integer, got ${concurrency}`);
  checkRange('drainTimeout', drainTimeout, 0, WEEK_SECONDS);
  checkRange('hungAfter', hungAfter, 0.1, WEEK_SECONDS);
  checkRange("the length of a worker's name", Buffer.byteLength(name), 1, 100);
  const rest = { weights, lease, concurrency, name, labels, drainTimeout, hungAfter, signals, onError };
  return { queues: [...new Set(queues)], ...rest, client: resolveSettings(endpoints, client) };
}
