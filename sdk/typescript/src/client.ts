// The client: the generated call of every operation, and shorter forms of the common ones.
import { keyText } from './checks.js';
import { expand, isOneTime, type TaskInput } from './definition.js';
import { BatchError, errorOf, warn } from './errors.js';
import type * as I from './generated/inputs.js';
import { Operations } from './generated/operations.js';
import type { BatchLine, RunView, SelectedRun, TaskWritten, Triggered } from './generated/types.js';
import type { CallOptions } from './http/call.js';
import { Sender } from './http/sender.js';
import { resolveSettings, type ClientOptions, type Endpoints } from './http/settings.js';
import { fetchTransport, type Transport } from './http/transport.js';
import { Batch } from './jobs/batch.js';
import { changeMatching, eraseMatching, type EraseOptions, type Erasure, type RunFilter } from './jobs/matching.js';
import { warnOfNoRun, willNotRun } from './jobs/standing.js';
import { RunWaiter, type WaitOptions } from './jobs/wait.js';
import { randomKey } from './keys.js';
import type { Duration } from './time.js';

/** When a job is due, and what it carries beside its payload. */
export type JobOptions = Pick<I.TriggerRequest, 'delay' | 'at' | 'priority' | 'labels'>;

export interface KeyOptions extends CallOptions {
  /** A repeat with the same key adds no job. Default: a random key. */
  idempotencyKey?: string;
  /** How long the cluster remembers the key, up to 30 days, and also while its run is live. Default: 10 minutes. */
  idempotencyTtl?: Duration;
}

/** Returns the caller's idempotency key, which may also be among the headers. */
export function keyOf({ idempotencyKey, headers = {} }: KeyOptions): string | undefined {
  const header = Object.entries(headers).find(([name]) => name.toLowerCase() === 'idempotency-key');
  return keyText(idempotencyKey ?? header?.[1]);
}

function addedNoJob(task: I.TaskSpecSentBack, { change }: TaskWritten): boolean {
  return change !== 'created' && isOneTime(task);
}

function warnOfNoJob({ name, change }: TaskWritten): void {
  warn(
    `the one-time task "${name}" existed already, so this call ${change === 'unchanged' ? 'added no job' : 'replaced it'}. ` +
      `For one job a call, define the task without a schedule, and use trigger(name, payload, { delay }) or { at }`,
  );
}

/**
 * A client of one namespace.
 *
 * Each operation of the HTTP API is a method, named by its OpenAPI id. It takes the path's names, the body, and then
 * options: the query parameters, the operation's headers (`idempotencyKey`, `ifMatch`, `ifNoneMatch`), `signal`,
 * `timeout` and `headers`. Unknown fields in a response pass through. Events and logs are long polls. Calls that take
 * an idempotency key get a random one by default, except `triggerTask` and `replayDead`.
 *
 * At most 256 calls and 1,000 long polls are in flight. Others wait in order, which does not count toward `timeout`
 * while the cluster answers. A response may have 512 MiB, and by default 16 KiB of headers.
 *
 * The client of `campanile` uses `node:http` and `node:https` with their global agents, so it follows
 * `NODE_USE_ENV_PROXY`. That of `campanile/client` uses `fetch`. With `ca`, both use `node:https` and no proxy.
 *
 * A worker makes most of its calls in another thread, where the program's mocks, agents and tracing do not see them.
 */
export class Client extends Operations {
  protected static readonly transport: Transport = fetchTransport;
  readonly #waiter: RunWaiter;
  readonly #timeout: number | undefined;

  /** `endpoints` defaults to `CAMPANILE_ENDPOINT`, or else to the nodes of `campanile dev`. */
  constructor(endpoints?: Endpoints, options: ClientOptions = {}) {
    const settings = resolveSettings(endpoints, options);
    const sender = new Sender(settings, new.target.transport);
    super(sender.forOperations());
    this.#waiter = new RunWaiter(new Operations(sender.forOperations(() => ({ maxBackOffs: 0 }))));
    this.#timeout = settings.timeout;
  }

  /**
   * Creates a task, or replaces its whole definition.
   *
   * This adds no job: writing a one-time task again replaces it, with a warning.
   */
  override async putTask(
    name: string,
    task: TaskInput,
    options?: Parameters<Operations['putTask']>[2],
  ): Promise<TaskWritten> {
    const definition = expand(task);
    const written = await super.putTask(name, definition, options);
    if (addedNoJob(definition, written)) warnOfNoJob(written);
    return written;
  }

  /**
   * Writes many tasks, and returns the result of each. Unless it is a dry run, it throws a `BatchError` if all were
   * refused, and warns if some were. A task that exists already counts as written.
   */
  override async createBatch(
    tasks: readonly I.TaskSpecSentBack[],
    options?: Parameters<Operations['createBatch']>[1],
  ): Promise<BatchLine[]> {
    const idempotencyKey = keyOf(options ?? {}) ?? randomKey();
    const lines = await super.createBatch(tasks, { ...options, idempotencyKey });
    if (options?.mode === 'dry_run') return lines;
    const lost = lines.find(
      (line, index) => 'task' in line && addedNoJob(tasks[index] as I.TaskSpecSentBack, line.task),
    );
    if (lost && 'task' in lost) warnOfNoJob(lost.task);
    const problems = lines.flatMap((line) => ('error' in line && line.error.code !== 'task_exists' ? line.error : []));
    if (problems[0]) {
      const error = new BatchError(lines, problems.length, errorOf(problems[0]), idempotencyKey);
      if (problems.length === lines.length) throw error;
      warn(`createBatch: ${error.message}`);
    }
    return lines;
  }

  /**
   * Submits one job, with the task's payload unless one is given. With `wait`, the answer comes when the run has ended
   * or that time has passed, and has its `state`.
   *
   * If the answer has `repeated` or `deduplicated`, nothing new was stored, and `state` is that of the run that stands.
   * The client warns if that run has ended without success. Its own resend after a lost answer is `repeated` too.
   *
   * A payload has JSON values, and objects with `toJSON` or with fields of their own. Numbers are doubles, so send an
   * integer above 2^53 as a string. This throws a `TypeError` for a payload that JSON would change: `NaN`, a `bigint`,
   * a function, a `Map`, a `Set`, a promise, text with an unpaired surrogate, or an opaque object such as an `Error`, a
   * `RegExp`, a typed array or an invalid `Date`. A `Buffer` has `toJSON`, and passes.
   *
   * Concurrent calls share a request if they have the same headers. A call goes alone if it has `wait` or more than
   * 65,536 characters of JSON, or goes through `fetch`. `triggerTask` shares a request only if it has a key.
   */
  async trigger(
    name: string,
    payload?: unknown,
    options?: JobOptions & KeyOptions & { wait?: Duration },
  ): Promise<Triggered> {
    const { delay, at, priority, labels, ...call } = options ?? {};
    const key = keyOf(call);
    call.idempotencyKey = key ?? randomKey();
    const job = await this.triggerTask(name, { payload, delay, at, priority, labels }, call);
    if (willNotRun(job, key !== undefined)) warnOfNoRun(name, [job]);
    return job;
  }

  /**
   * Submits any number of jobs, and returns their runs in order. If some are not accepted, a `BatchError` has the run
   * or the error of each.
   */
  async triggerMany(name: string, jobs: Iterable<I.TriggerRequest>, options: KeyOptions = {}): Promise<Triggered[]> {
    const send = (chunk: I.TriggerRequest[]) => this.triggerBatch(name, chunk, options);
    return new Batch(name, keyOf(options), send, options.signal, options.timeout ?? this.#timeout).submit(jobs);
  }

  /**
   * Returns the run once it has ended, in whichever state.
   *
   * Beyond 64 callers that wait at once, further ones poll, four at a time.
   */
  waitForRun(id: string, options: WaitOptions = {}): Promise<RunView> {
    return this.#waiter.wait(id, options);
  }

  /** Cancels all live runs that match. A run that was left as it is has a `code`. */
  cancelMatching(filter: RunFilter, options?: CallOptions): Promise<SelectedRun[]> {
    return changeMatching(filter, (selection) => this.cancelRuns(selection, options));
  }

  /** Retries all failed runs that match. Each has `retried_as`, or else a `code`. */
  retryMatching(filter: RunFilter, options?: CallOptions): Promise<SelectedRun[]> {
    return changeMatching(filter, (selection) => this.retryRuns(selection, options));
  }

  /**
   * Blanks the data of all runs that have these labels, such as one customer's. It cancels the live ones, and waits for
   * them to end. The erasure is complete only if `remaining` is empty: it has the runs that are `unsettled`, or still
   * `live` at the timeout.
   */
  erase(runLabels: Record<string, string>, options: EraseOptions = {}): Promise<Erasure> {
    return eraseMatching(this, runLabels, options);
  }

  /** Yields the items of all pages of a list: `client.paginate((page) => client.listRuns('welcome', page))`. */
  async *paginate<Item>(
    list: (page: { page_token?: string }) => Promise<{ items: Item[]; next_page_token?: string | null }>,
  ): AsyncGenerator<Item> {
    for (let page = await list({}); ; page = await list({ page_token: page.next_page_token })) {
      yield* page.items;
      if (!page.next_page_token) return;
    }
  }
}
