// A task of an `App`: it enqueues typed jobs, and has the handler that checks and does them.
import { rejectUnknown } from '../checks.js';
import { keyOf, type Client, type JobOptions, type KeyOptions } from '../client.js';
import { BatchError, CampanileError, describe, warn } from '../errors.js';
import type { Durable, Triggered } from '../generated/types.js';
import { traces } from '../http/trace.js';
import { setContent } from '../jobs/batch.js';
import { runThrough, type Middleware } from '../middleware.js';
import type { Transaction } from '../outbox/table.js';
import { checkTransaction, writeJobs } from '../outbox/write.js';
import { kindOf } from '../values.js';
import { PermanentError, taskHandlers, type JobHandler, type RunningJob } from '../worker/job.js';
import { findLosses, lossOfNull, LossReporter } from './losses.js';
import { Run } from './run.js';
import type { ScheduleOptions, Schedules, TaskSchedule } from './schedules.js';
import { parse, throughJson, type StandardSchema } from './schema.js';

export type TaskHandler<Payload, Returned> = (payload: Payload, job: RunningJob) => Returned | Promise<Returned>;

export interface EnqueueManyOptions<Input> extends JobOptions, KeyOptions {
  /**
   * Returns the options of one job, which win over the common ones.
   *
   * With this, a repeated call recognises a job by its payload and all its options.
   */
  each?: (payload: Input, index: number) => JobOptions & { idempotencyKey?: string };
}

/** The options of a job that goes through the outbox. */
export interface TransactionOptions extends JobOptions {
  /** The job exists if, and only if, this transaction commits. Await the call before you end it. */
  tx: Transaction;
}

/** A job on its way to the cluster. Its payload has been checked, and is a JSON value. */
interface OutgoingJob extends JobOptions {
  readonly payload: unknown;
  labels: Record<string, string>;
  /** The job's own idempotency key. */
  key?: string;
}

/** One call of `enqueue`, `enqueueMany` or `schedule`. Middleware may change the jobs' options and the trace context. */
export interface EnqueueCall {
  readonly task: string;
  readonly queue: string;
  readonly jobs: readonly OutgoingJob[];
  traceparent: string | undefined;
  tracestate: string | undefined;
}

/** Surrounds each `EnqueueCall`. `next` gives the runs, of which a schedule and a job with `tx` have none yet. */
export type EnqueueMiddleware = Middleware<EnqueueCall, Run[]>;

/** What a task needs of its app to enqueue. */
export interface Producer {
  client: Client;
  queue: string;
  /** They have the app's name, if it has one. */
  headers: KeyOptions['headers'];
  /** The app's name, if it has an outbox. */
  outboxApp: string | undefined;
  /** The template of the task's ordered key. */
  orderedKey: string | undefined;
  schedules: Schedules;
  middleware: EnqueueMiddleware[];
}

/** What a task does with the values that it sends and gets. */
export interface TaskValues {
  schema?: StandardSchema;
  resultSchema?: StandardSchema;
  /** The cluster gives it to a job that has none. */
  payload?: unknown;
  durable?: Durable;
}

export class Task<Input = unknown, Result = unknown> {
  readonly name: string;
  readonly values: TaskValues;
  /** The handler for a `Worker`. The worker leaves a run with an invalid payload to other workers. */
  readonly handler: JobHandler;
  readonly #client: Client;
  readonly #producer: Producer;
  readonly #losses: LossReporter;

  constructor(producer: Producer, name: string, values: TaskValues, handler: TaskHandler<never, unknown>) {
    this.#client = producer.client;
    this.#producer = producer;
    this.#losses = new LossReporter(`the payload for task "${name}"`, values.schema);
    this.name = name;
    this.values = values;
    const refusals = new WeakMap<RunningJob, Error>();
    this.handler = async (job) => {
      const refuse = (message: string): Error => {
        const error = new PermanentError(message);
        refusals.set(job, error);
        return error;
      };
      return handler(
        (values.schema ? await parse(values.schema, job.payload, 'the payload', refuse) : job.payload) as never,
        job,
      );
    };
    taskHandlers.set(this.handler, refusals);
  }

  /**
   * Submits one job. It is stored when the promise resolves.
   *
   * The payload is compared, at any depth, with what the handler will get. This throws a `TypeError` for the values
   * that `Client.trigger` refuses, and for:
   *
   * - A value that loses a field or its class, because another member of a Zod union matches first.
   * - A secret that `toJSON` masks, as with `***` or `[REDACTED]`.
   * - A field that `toJSON` renames, so that the schema gives its default.
   * - A payload of `null` that the schema admits, if the task has a `payload`, which would arrive instead. Without such
   *   a schema, this warns once.
   *
   * It warns once of:
   *
   * - A field that the schema or `toJSON` drops, an instance that loses its class, or `undefined` in a list.
   * - A `Date` or the like that the schema admits, but leaves as text.
   * - A `Buffer`. It arrives as `{ type, data }`, which `Buffer.from` reads.
   */
  enqueue(input: Input, options?: JobOptions & KeyOptions & { tx?: undefined }): Promise<Run<Result>>;
  /**
   * Writes one job to the app's outbox, without a call to the cluster. It has no run until a worker has relayed it.
   *
   * The cluster remembers `idempotencyKey` for seven days, and knows a repeat by its payload.
   */
  enqueue(input: Input, options: TransactionOptions & Pick<KeyOptions, 'idempotencyKey'>): Promise<void>;
  async enqueue(input: Input, given?: JobOptions & KeyOptions & { tx?: Transaction }): Promise<unknown> {
    const payload = await this.checkPayload(input);
    const { tx, ...options } = given ?? {};
    if (tx === undefined && this.#producer.middleware.length === 0) {
      return this.#runOf(await this.#client.trigger(this.name, payload, this.#withAppName(options)));
    }
    const { delay, at, priority, labels, idempotencyKey: key, ...rest } = options;
    const job = { payload, delay, at, priority, labels: { ...labels }, key };
    if (tx !== undefined) return this.#writeToOutbox(tx, [job], rest);
    const [run] = await this.#throughMiddleware([job], rest, async (callOptions) => {
      const { payload, key, ...own } = job;
      const all = { ...callOptions, ...own, idempotencyKey: key };
      return [this.#runOf(await this.#client.trigger(this.name, payload, all))];
    });
    return run;
  }

  /** Submits any number of jobs. If some are not accepted, a `BatchError` has the `Run` or the error of each. */
  enqueueMany(
    payloads: Iterable<Input>,
    options?: EnqueueManyOptions<Input> & { tx?: undefined },
  ): Promise<Run<Result>[]>;
  /** Writes the jobs to the app's outbox, in their order. Only `each` can give them idempotency keys. */
  enqueueMany(
    payloads: Iterable<Input>,
    options: TransactionOptions & Pick<EnqueueManyOptions<Input>, 'each'>,
  ): Promise<void>;
  async enqueueMany(
    payloads: Iterable<Input>,
    options: EnqueueManyOptions<Input> & { tx?: Transaction } = {},
  ): Promise<unknown> {
    const kind = kindOf(payloads);
    if (typeof payloads === 'string') throw new TypeError('payloads must be a list, not a string');
    if (!(Symbol.iterator in Object(payloads)))
      throw new TypeError('payloads must be a list. For one job, use enqueue');
    if (kind === 'Map' || kind === 'Uint8Array') {
      warn(
        `enqueueMany of task "${this.name}" makes a job of each ${kind === 'Map' ? 'entry of a Map' : 'byte'}. If that is meant, pass a list`,
      );
    }
    const { tx, each, delay, at, priority, labels, ...batchOptions } = options;
    const jobs: OutgoingJob[] = [];
    const hasKey = keyOf(batchOptions) !== undefined;
    for (const input of payloads) {
      const index = jobs.length;
      const refuse = (cause: unknown): never => {
        throw new TypeError(`the job at index ${index} is invalid: ${describe(cause)}`, { cause });
      };
      const payload = await this.checkPayload(input).catch(refuse);
      const { idempotencyKey: key, ...own } = each?.(input, index) ?? {};
      const due = own.delay === undefined && own.at === undefined ? { delay, at } : {};
      const job = { priority, ...own, ...due, labels: { ...labels, ...own.labels }, payload, key };
      jobs.push(job);
      try {
        // Without `each`, only their payloads tell the jobs of a call apart.
        if (hasKey) setContent(job, each ? { ...job, key: undefined } : { payload });
      } catch (cause) {
        refuse(cause);
      }
    }
    if (tx !== undefined) return this.#writeToOutbox(tx, jobs, batchOptions);
    return this.#throughMiddleware(jobs, batchOptions, (callOptions) => this.#sendMany(jobs, callOptions));
  }

  /** A row has no place for `requestOptions`. */
  async #writeToOutbox(tx: Transaction, jobs: OutgoingJob[], requestOptions: object): Promise<void> {
    const { outboxApp: app, orderedKey } = this.#producer;
    if (!app) throw new TypeError('tx needs an app with an outbox: new App(endpoints, { name, queue, outbox: pool })');
    checkTransaction(tx);
    const [option] = Object.keys(requestOptions);
    if (option) throw new TypeError(`the option "${option}" does not go with tx`);
    const task = { app, name: this.name, orderedKey, payload: throughJson(this.values.payload) };
    await this.#throughMiddleware(jobs, {}, async (options) => {
      await writeJobs(tx, task, jobs, options?.headers?.traceparent);
      return [];
    });
  }

  #withAppName<Options extends KeyOptions>(options: Options | undefined): Options | undefined {
    const { headers } = this.#producer;
    return headers ? ({ ...options, headers: { ...options?.headers, ...headers } } as Options) : options;
  }

  #throughMiddleware(
    jobs: OutgoingJob[],
    options: KeyOptions,
    send: (options: KeyOptions | undefined) => Promise<Run<Result>[]>,
  ): Promise<Run<Result>[]> {
    const headers = Object.fromEntries(
      Object.entries(options.headers ?? {}).map(([name, value]) => [name.toLowerCase(), value]),
    );
    const { traceparent, tracestate } = (headers.traceparent === undefined && traces.storage?.getStore()) || headers;
    const call: EnqueueCall = {
      task: this.name,
      queue: this.#producer.queue,
      jobs: Object.freeze(jobs),
      traceparent,
      tracestate,
    };
    // In JavaScript too, replacing the list must fail: it would not be sent.
    Object.defineProperty(call, 'jobs', { writable: false });
    return runThrough<EnqueueCall, Run<Result>[]>(this.#producer.middleware, call, () => {
      const { traceparent, tracestate } = call;
      return send(this.#withAppName({ ...options, headers: { ...headers, traceparent, tracestate } }));
    });
  }

  async #sendMany(jobs: OutgoingJob[], options: KeyOptions | undefined): Promise<Run<Result>[]> {
    try {
      return (await this.#client.triggerMany(this.name, jobs, options)).map((job) => this.#runOf(job));
    } catch (error) {
      if (error instanceof BatchError) {
        for (const [index, result] of error.results.entries()) {
          if (!(result instanceof CampanileError)) error.results[index] = this.#runOf(result as Triggered);
        }
      }
      throw error;
    }
  }

  /**
   * Creates or replaces a recurring job, such as one customer's weekly report. `id` has letters, digits and `._:-`.
   *
   * The payload is checked as in `enqueue`. Middleware runs now, and the labels that it gives go to each run. The
   * schedule gets the `catch_up` that the task has now. The caller needs the permissions `read` and `write`.
   */
  async schedule(id: string, input: Input, options: ScheduleOptions): Promise<void> {
    const { schedules } = this.#producer;
    const { cron, timeZone, labels, ...rest } = { ...options };
    rejectUnknown(rest);
    if (typeof cron !== 'string') throw new TypeError("a schedule needs the option cron, such as '0 9 * * mon'");
    const job = { payload: await this.checkPayload(input), labels: { ...labels } };
    await this.#throughMiddleware([job], {}, async () => {
      await schedules.put(id, job.payload, { cron, timeZone, labels: job.labels });
      return [];
    });
  }

  /** Returns all that `schedule` has made, also under the task's former names. */
  schedules(): Promise<TaskSchedule[]> {
    return this.#producer.schedules.list();
  }

  /** Removes a schedule, and returns whether it existed. Its runs in progress finish. Throws for another app's. */
  unschedule(id: string): Promise<boolean> {
    return this.#producer.schedules.remove(id);
  }

  /** Returns the handle of a job that was enqueued earlier, perhaps by another process. */
  run(id: string): Run<Result> {
    return new Run(this.#client, { run: id }, this.values.resultSchema);
  }

  #runOf(job: Triggered): Run<Result> {
    return new Run(this.#client, job, this.values.resultSchema);
  }

  /** Returns the payload to send. It checks what the handler will get, which is not always what the caller gave. */
  async checkPayload(input: Input): Promise<unknown> {
    const payload = throughJson(input);
    const { schema } = this.values;
    const received = schema
      ? await parse(schema, throughJson(payload ?? this.values.payload), `the payload for task "${this.name}"`)
      : payload;
    const losses = findLosses(input, payload, received);
    if (payload === null && input !== undefined && (this.values.payload ?? null) !== null)
      losses.push(await lossOfNull(schema));
    if (losses.length > 0) await this.#losses.report(losses, input, payload, received);
    return payload ?? undefined;
  }
}
