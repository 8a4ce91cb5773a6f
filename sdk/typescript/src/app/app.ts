// An application's tasks as typed functions: a thin layer over `Client` and `Worker`.
import { checkHandler, rejectUnknown } from '../checks.js';
import { Client } from '../client.js';
import { expand, type TaskInput } from '../definition.js';
import type { ClientOptions, Endpoints } from '../http/settings.js';
import type { WorkerOptions } from '../worker/options.js';
import { Worker } from '../worker/worker.js';
import {
  parse,
  throughJson,
  type Decoded,
  type InputOf,
  type Output,
  type OutputOf,
  type StandardSchema,
} from './schema.js';
import { syncTask, type SyncResult } from './sync.js';
import { Task, type TaskHandler } from './task.js';

export interface AppOptions extends ClientOptions {
  /** The queue of the tasks that name no other. */
  queue: string;
}

/** The fields of a task's definition. Its target is a queue, and a job's own time is an option of `enqueue`. */
export interface AppTaskOptions<Input = unknown, ResultSchema = StandardSchema> extends Omit<
  TaskInput,
  'name' | 'url' | 'at' | 'delay'
> {
  /** The payload of scheduled runs, and of jobs without one. */
  payload?: Input;
  /** Checks and converts the output in `result()`. */
  resultSchema?: ResultSchema;
}

type ResultOf<Schema, Returned> = Schema extends StandardSchema ? OutputOf<Schema> : Output<Returned>;
/** Without a schema nothing converts the payload, so it must be the same after its way through JSON. */
type Plain<Payload> = Payload extends Decoded<Payload> ? Payload : Payload & Decoded<Payload>;

interface Entry {
  task: Task<never>;
  definition: TaskInput;
  queue: string;
}

/** It connects at its first call, so a module may define it when it loads. */
export class App {
  readonly client: Client;
  readonly #endpoints: Endpoints | undefined;
  readonly #clientOptions: ClientOptions;
  readonly #queue: string;
  readonly #entries = new Map<string, Entry>();

  /** If `endpoints` is `undefined`, they are those of `CAMPANILE_ENDPOINT` or else of `campanile dev`. */
  constructor(endpoints: Endpoints | undefined, options: AppOptions) {
    const { queue, ...clientOptions } = { ...options };
    if (typeof queue !== 'string') throw new TypeError("an app needs a queue: new App(endpoints, { queue: 'shop' })");
    this.client = new Client(endpoints, clientOptions);
    this.#endpoints = endpoints;
    this.#clientOptions = clientOptions;
    this.#queue = queue;
  }

  /** Defines a task whose payload has the type of the handler's first parameter. */
  task<Payload = void, Returned = unknown>(
    name: string,
    handler: TaskHandler<Payload, Returned>,
  ): Task<Plain<Payload>, Output<Returned>>;
  /** Defines a task whose payload `schema` checks, both in `enqueue` and in the worker. */
  task<
    Schema extends StandardSchema,
    Returned extends InputOf<ResultSchema>,
    ResultSchema extends StandardSchema | undefined = undefined,
  >(
    name: string,
    options: AppTaskOptions<InputOf<Schema>, ResultSchema> & { schema: Schema },
    handler: TaskHandler<OutputOf<Schema>, Returned>,
  ): Task<InputOf<Schema>, ResultOf<ResultSchema, Returned>>;
  task<
    Returned extends InputOf<ResultSchema>,
    Payload = void,
    ResultSchema extends StandardSchema | undefined = undefined,
  >(
    name: string,
    options: AppTaskOptions<Plain<Payload>, ResultSchema> & { schema?: undefined },
    handler: TaskHandler<Payload, Returned>,
  ): Task<Plain<Payload>, ResultOf<ResultSchema, Returned>>;
  task(name: string, ...rest: unknown[]): Task<never> {
    const [options, handler] = typeof rest[0] === 'function' && rest.length === 1 ? [{}, rest[0]] : rest;
    checkHandler(`task "${name}"`, handler);
    if (this.#entries.has(name)) throw new Error(`the task "${name}" is defined twice`);
    const { schema, resultSchema, ...fields } = options as AppTaskOptions & { schema?: StandardSchema };
    if ([schema, resultSchema].some((one) => one !== undefined && !one?.['~standard'])) {
      throw new TypeError(`a schema of task "${name}" does not implement Standard Schema`);
    }
    if ('at' in fields || 'delay' in fields) throw new TypeError('at and delay are options of enqueue, not of a task');
    const definition = expand({ ...fields, queue: fields.queue ?? (fields.target ? undefined : this.#queue) });
    if (!('queue' in definition.target)) throw new TypeError(`the target of task "${name}" must be a queue`);
    const values = { schema, resultSchema, payload: fields.payload };
    const task = new Task<never>(this.client, name, values, handler as TaskHandler<never, unknown>);
    this.#entries.set(name, { task, definition, queue: definition.target.queue.name });
    return task;
  }

  /**
   * Creates and updates the tasks, and returns what happened to each. It skips a task that something else wrote.
   * `force` takes that over, unless it is in a set of `campanile apply`.
   */
  async sync({ force = false, ...rest }: { force?: boolean } = {}): Promise<Record<string, SyncResult>> {
    rejectUnknown(rest);
    for (const [name, { task, definition }] of this.#entries) {
      if (!definition.schedules?.length) continue;
      const { schema, payload } = task.values;
      await parse(schema, throughJson(payload), `the payload for the scheduled runs of task "${name}"`);
    }
    const results: Record<string, SyncResult> = {};
    for (const [name, { definition }] of this.#entries) {
      results[name] = await syncTask(this.client, name, definition, force);
    }
    return results;
  }

  /** Returns a worker with the handlers of the tasks defined so far. By default it claims from all their queues. */
  worker(options: Partial<WorkerOptions> = {}): Worker {
    const entries = [...this.#entries.values()];
    const queues =
      options.queues ?? (entries.length > 0 ? [...new Set(entries.map(({ queue }) => queue))] : [this.#queue]);
    const worker = new Worker(this.#endpoints, { ...this.#clientOptions, ...options, queues });
    for (const { task } of entries) worker.task(task.name, task.handler, { steps: false });
    return worker;
  }
}
