// A task of an `App`: it enqueues typed jobs, and has the handler that checks and does them.
import type { Client, JobOptions, KeyOptions } from '../client.js';
import { BatchError, CampanileError, describe } from '../errors.js';
import type { TriggerRequest } from '../generated/inputs.js';
import type { Triggered } from '../generated/types.js';
import { PermanentError, type JobHandler, type RunningJob } from '../worker/job.js';
import { Run } from './run.js';
import { parse, throughJson, type StandardSchema } from './schema.js';

export type TaskHandler<Payload, Returned> = (payload: Payload, job: RunningJob) => Returned | Promise<Returned>;

export interface EnqueueManyOptions<Input> extends JobOptions, KeyOptions {
  /** Returns the options of one job, which win over the common ones. */
  each?: (payload: Input, index: number) => JobOptions & { idempotencyKey?: string };
}

/** What a task does with the values that it sends and gets. */
export interface TaskValues {
  schema?: StandardSchema;
  resultSchema?: StandardSchema;
  /** The cluster gives it to a job that has none. */
  payload?: unknown;
}

export class Task<Input = unknown, Result = unknown> {
  readonly name: string;
  readonly values: TaskValues;
  /** The handler for a `Worker`. An invalid payload fails its run without a retry. */
  readonly handler: JobHandler;
  readonly #client: Client;

  constructor(client: Client, name: string, values: TaskValues, handler: TaskHandler<never, unknown>) {
    this.#client = client;
    this.name = name;
    this.values = values;
    this.handler = async (job) =>
      handler((await parse(values.schema, job.payload, 'the payload', PermanentError)) as never, job);
  }

  /** Submits one job. It is stored when the promise resolves. */
  async enqueue(payload: Input, options?: JobOptions & KeyOptions): Promise<Run<Result>> {
    return this.#runOf(await this.#client.trigger(this.name, await this.#checked(payload), options));
  }

  /** Submits any number of jobs. If some are not accepted, a `BatchError` has the `Run` or the error of each. */
  async enqueueMany(payloads: Iterable<Input>, options: EnqueueManyOptions<Input> = {}): Promise<Run<Result>[]> {
    if (typeof payloads === 'string') throw new TypeError('payloads must be a list, not a string');
    const { each, delay, at, priority, labels, ...batchOptions } = options;
    const jobs: TriggerRequest[] = [];
    for (const input of payloads) {
      const index = jobs.length;
      const payload = await this.#checked(input).catch((cause: unknown) => {
        throw new TypeError(`the job at index ${index} is invalid: ${describe(cause)}`, { cause });
      });
      const { idempotencyKey: key, ...own } = each?.(input, index) ?? {};
      const due = own.delay === undefined && own.at === undefined ? { delay, at } : {};
      jobs.push({ priority, ...own, ...due, labels: { ...labels, ...own.labels }, payload, key });
    }
    try {
      return (await this.#client.triggerMany(this.name, jobs, batchOptions)).map((job) => this.#runOf(job));
    } catch (error) {
      if (error instanceof BatchError) {
        for (const [index, result] of error.results.entries()) {
          if (!(result instanceof CampanileError)) error.results[index] = this.#runOf(result as Triggered);
        }
      }
      throw error;
    }
  }

  /** Returns the handle of a job that was enqueued earlier, perhaps by another process. */
  run(id: string): Run<Result> {
    return new Run(this.#client, id, this.values.resultSchema);
  }

  #runOf({ run, deduplicated }: Triggered): Run<Result> {
    return new Run(this.#client, run, this.values.resultSchema, deduplicated);
  }

  /** Checks what the handler will get, which is not always what the caller gave. */
  async #checked(input: Input): Promise<unknown> {
    const payload = throughJson(input);
    const { schema } = this.values;
    if (schema) await parse(schema, throughJson(payload ?? this.values.payload), `the payload for task "${this.name}"`);
    return payload ?? undefined;
  }
}
