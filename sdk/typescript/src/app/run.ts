// The handle of an enqueued job.
import type { Client } from '../client.js';
import { shareClass } from '../copies.js';
import { CampanileError } from '../errors.js';
import type { RescheduleRequest } from '../generated/inputs.js';
import type { RunState, RunView, Triggered } from '../generated/types.js';
import type { CallOptions } from '../http/call.js';
import type { WaitOptions } from '../jobs/wait.js';
import { parse, type StandardSchema } from './schema.js';

/** A run has ended in another state than `succeeded`. */
export class RunFailedError extends Error {
  static {
    shareClass(this, 'RunFailedError');
  }
  override name = 'RunFailedError';
  /** The run, with its `state`, its `attempts` and the handler's `stack`. */
  readonly run: RunView;
  /** The run's last error, if it has one. */
  readonly reason: string | undefined;

  constructor(run: RunView) {
    const reason = run.error ?? run.attempts.at(-1)?.error ?? undefined;
    super(`run ${run.id} ended as ${run.state}${reason ? `: ${reason}` : ''}`);
    this.run = run;
    this.reason = reason;
  }
}

export class Run<Result = unknown> {
  readonly id: string;
  /** The task's `dedup` key was taken, and this is the run that holds it. */
  readonly deduplicated: boolean;
  /** The job's idempotency key was used before, perhaps by the client's own resend, and this is the run of that use. */
  readonly repeated: boolean;
  /** With `deduplicated` or `repeated`, the run's state at the enqueue, unless retention has removed the run. */
  readonly state: RunState | undefined;
  readonly #client: Client;
  readonly #resultSchema: StandardSchema | undefined;

  constructor(client: Client, job: Omit<Triggered, 'occurrence_id'>, resultSchema: StandardSchema | undefined) {
    this.#client = client;
    this.id = job.run;
    this.deduplicated = job.deduplicated ?? false;
    this.repeated = job.repeated ?? false;
    this.state = job.state ?? undefined;
    this.#resultSchema = resultSchema;
  }

  /**
   * Waits for the run to end, and returns its output. Throws `RunFailedError` unless it has succeeded, and `run_erased`
   * if its data was erased.
   */
  async result(options?: WaitOptions): Promise<Result> {
    const run = await this.#client.waitForRun(this.id, options);
    if (run.state !== 'succeeded') throw new RunFailedError(run);
    if (run.erased) {
      throw new CampanileError('run_erased', `run ${run.id} succeeded, but its data was erased, so it has no result`);
    }
    return (await parse(this.#resultSchema, run.output ?? null, `the result of run ${this.id}`)) as Result;
  }

  cancel(options?: Parameters<Client['cancelRun']>[1]): Promise<RunView> {
    return this.#client.cancelRun(this.id, options);
  }

  /** Changes the time of a job that is still delayed. */
  reschedule(due: RescheduleRequest, options?: CallOptions): Promise<RunView> {
    return this.#client.rescheduleRun(this.id, due, options);
  }
}
