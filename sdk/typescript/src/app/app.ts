// An application's tasks as typed functions: a thin layer over `Client` and `Worker`.
import { checkHandler, rejectUnknown } from '../checks.js';
import { expand, type TaskInput } from '../definition.js';
import { warn } from '../errors.js';
import { checkDurable, type DurableOptions } from '../functions/steps.js';
import type { Durable } from '../generated/types.js';
import type { ClientOptions, Endpoints } from '../http/settings.js';
import { Client } from '../node-client.js';
import { Relay } from '../outbox/relay.js';
import type { OutboxPool } from '../outbox/table.js';
import type { JobMiddleware } from '../worker/job.js';
import { appParts, type AppParts, type WorkerOptions } from '../worker/options.js';
import { Worker } from '../worker/worker.js';
import { Schedules } from './schedules.js';
import {
  parse,
  throughJson,
  type Decoded,
  type InputOf,
  type Output,
  type OutputOf,
  type StandardSchema,
} from './schema.js';
import { sync, type Declared, type SyncOptions, type SyncResult } from './sync.js';
import { Task, type EnqueueMiddleware, type Producer, type TaskHandler } from './task.js';

export interface AppOptions extends ClientOptions {
  /** Keeps the other apps in the namespace from taking this one's tasks: 1 to 63 of `A-Za-z0-9._-`. */
  name?: string;
  /** The queue of the tasks that name no other. */
  queue: string;
  /**
   * A `Pool` of `pg`, whose database has the table `OUTBOX_TABLE`. With it, `enqueue` takes `tx`, and the app's workers
   * relay the committed jobs. It needs `name`.
   *
   * A worker borrows one connection five times a second, and relays on its event loop. So a handler that blocks delays
   * the jobs, unless the app has another worker.
   */
  outbox?: OutboxPool;
}

/** The fields of a task's definition. Its target is a queue, and a job's own time is an option of `enqueue`. */
export interface AppTaskOptions<Input = unknown, ResultSchema = StandardSchema> extends Omit<
  TaskInput,
  'name' | 'url' | 'at' | 'delay' | 'durable'
> {
  /**
   * The payload of scheduled runs, and of jobs without one.
   *
   * `sync` warns if a recurring handler takes a payload and has none, unless its parameter starts with `_`.
   */
  payload?: Input;
  /** Checks and converts the output in `result()`. */
  resultSchema?: ResultSchema;
  /** The task's earlier names. The handler also does their runs, and `sync` stops their schedules and triggers. */
  formerNames?: readonly string[];
  /** Gives the handler `job.steps`. `calls` are the tasks that it may call, or their names. */
  durable?: boolean | null | { calls?: readonly (Pick<Task, 'name' | 'handler'> | string)[] };
  /** The steps that were inserted, removed or given another input since live runs began. `*` stands for any text. */
  changed?: readonly string[];
}

type ResultOf<Schema, Returned> = Schema extends StandardSchema ? OutputOf<Schema> : Output<Returned>;
/** Without a schema nothing converts the payload, so it must be the same after its way through JSON. */
type Plain<Payload> = Payload extends Decoded<Payload> ? Payload : Payload & Decoded<Payload>;

interface Entry extends Declared {
  task: Task<never>;
  queue: string;
  needsPayload: boolean;
  handling: DurableOptions;
}

const APP_NAME = /^[\w.-]{1,63}$/;
/** The source of a function whose first parameter is marked as unused. */
const IGNORES_PAYLOAD = /^(async\s+)?(_\w*\s*=>|[\w\s]*\(\s*_)/;

function durableField(durable: NonNullable<AppTaskOptions['durable']>): Durable {
  if (durable === true) return {};
  const { calls = [], ...rest } = Object(durable);
  const names = Array.isArray(calls) && calls.map((task) => (task?.handler ? task.name : task));
  if (typeof durable !== 'object' || !names || names.some((name) => typeof name !== 'string')) {
    throw new TypeError('durable must be true, or { calls } with a list of tasks or their names');
  }
  rejectUnknown(rest);
  return { calls: names };
}

/**
 * It connects at its first call, so a module may define it when it loads.
 *
 * Calls of `client` pass no middleware. Warnings go to `process.emitWarning`, with the name `CampanileWarning`.
 */
export class App {
  readonly client: Client;
  readonly #endpoints: Endpoints | undefined;
  readonly #clientOptions: ClientOptions;
  readonly #queue: string;
  readonly #name: string | undefined;
  readonly #relay: AppParts['relay'];
  readonly #producer: Omit<Producer, 'queue' | 'orderedKey' | 'schedules'>;
  readonly #entries: Entry[] = [];
  /** The tasks' names and former names. */
  readonly #names = new Set<string>();
  readonly #jobMiddleware: JobMiddleware[] = [];
  readonly #workers: Worker[] = [];

  /** If `endpoints` is `undefined`, they are those of `CAMPANILE_ENDPOINT` or else of `campanile dev`. */
  constructor(endpoints: Endpoints | undefined, options: AppOptions) {
    const { name, queue, outbox, ...clientOptions } = { ...options };
    if (typeof queue !== 'string') throw new TypeError("an app needs a queue: new App(endpoints, { queue: 'shop' })");
    if (name !== undefined && !(typeof name === 'string' && APP_NAME.test(name))) {
      throw new TypeError(`an app's name must have 1 to 63 of A-Za-z0-9._-, got ${JSON.stringify(name)}`);
    }
    if (outbox !== undefined && typeof outbox?.totalCount !== 'number')
      throw new TypeError('outbox must be a Pool of pg');
    if (outbox && !name) throw new TypeError('an app with an outbox needs a name, which marks its rows');
    const client = new Client(endpoints, clientOptions);
    this.client = client;
    this.#name = name;
    if (outbox && name) this.#relay = (signal, report) => new Relay(outbox, client, name, signal, report).run();
    this.#producer = {
      client,
      headers: name ? { 'campanile-app': name } : undefined,
      outboxApp: outbox && name,
      middleware: [],
    };
    this.#endpoints = endpoints;
    this.#clientOptions = clientOptions;
    this.#queue = queue;
  }

  /** Defines a task whose payload has the type of the handler's first parameter. */
  task<Payload = void, Returned = unknown>(
    name: string,
    handler: TaskHandler<Payload, Returned>,
  ): Task<Plain<Payload>, Output<Returned>>;
  /**
   * Defines a task whose payload `schema` checks, both in `enqueue` and in the worker.
   *
   * `schema` is a Standard Schema, such as one of Zod, and the handler gets its output. The cluster stores its input,
   * so a transform changes a value once. `enqueue` also calls the transform, on a copy.
   */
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
    const {
      schema,
      resultSchema,
      formerNames = [],
      durable,
      changed,
      ...fields
    } = options as AppTaskOptions & { schema?: StandardSchema };
    if (!Array.isArray(formerNames) || formerNames.some((former) => typeof former !== 'string' || !former)) {
      throw new TypeError(`the formerNames of task "${name}" must be a list of names`);
    }
    const names: string[] = [name, ...formerNames];
    const taken = names.find((one, index) => this.#names.has(one) || names.indexOf(one) < index);
    if (taken !== undefined) throw new Error(`the task "${taken}" is defined twice`);
    if ([schema, resultSchema].some((one) => one !== undefined && !one?.['~standard'])) {
      throw new TypeError(`a schema of task "${name}" does not implement Standard Schema`);
    }
    if ('at' in fields || 'delay' in fields) throw new TypeError('at and delay are options of enqueue, not of a task');
    const definition = expand({ ...fields, queue: fields.queue ?? (fields.target ? undefined : this.#queue) });
    if (!('queue' in definition.target)) throw new TypeError(`the target of task "${name}" must be a queue`);
    if (durable) definition.durable = durableField(durable);
    const handling = checkDurable({ durable: Boolean(durable), changed });
    const values = { schema, resultSchema, payload: fields.payload, durable: definition.durable ?? undefined };
    const queue = definition.target.queue.name;
    const orderedKey = definition.concurrency?.ordered ? definition.concurrency.key : undefined;
    const schedules = new Schedules(this.client, this.#name, name, formerNames, definition);
    const producer = { ...this.#producer, queue, orderedKey, schedules };
    const task = new Task<never>(producer, name, values, handler as TaskHandler<never, unknown>);
    const needsPayload = !schema && (handler as () => unknown).length > 0 && !IGNORES_PAYLOAD.test(String(handler));
    this.#entries.push({ name, task, definition, queue, formerNames, needsPayload, handling });
    for (const one of names) this.#names.add(one);
    return task;
  }

  /** Adds middleware around each call of `enqueue`, `enqueueMany` and `schedule`. The first one added is outermost. */
  aroundEnqueue(middleware: EnqueueMiddleware): this {
    checkHandler('aroundEnqueue', middleware);
    this.#producer.middleware.push(middleware);
    return this;
  }

  /** Adds middleware around each attempt in the app's workers. The first one added is outermost. */
  aroundJob(middleware: JobMiddleware): this {
    checkHandler('aroundJob', middleware);
    this.#jobMiddleware.push(middleware);
    for (const worker of this.#workers) worker.aroundJob(middleware);
    return this;
  }

  /**
   * Creates and updates the tasks, and returns what happened to each. It skips a task that another app or something else
   * wrote, and warns of the tasks that are no longer in the code.
   */
  async sync(options: SyncOptions = {}): Promise<Record<string, SyncResult>> {
    const { force = false, dryRun = false, move = false, removed = 'keep', ...rest } = options;
    rejectUnknown(rest);
    if (!['keep', 'pause', 'prune'].includes(removed))
      throw new TypeError("removed must be 'keep', 'pause' or 'prune'");
    if (removed !== 'keep') {
      if (!this.#name)
        throw new TypeError(`only a named app can ${removed} tasks: new App(endpoints, { name, queue })`);
      if (this.#entries.length === 0)
        throw new TypeError(`an app with no tasks cannot ${removed}: import its tasks first`);
    }
    for (const { name, task, definition, needsPayload } of this.#entries) {
      if (!definition.schedules?.length) continue;
      const { schema, payload } = task.values;
      await parse(schema, throughJson(payload), `the payload for the scheduled runs of task "${name}"`);
      if (needsPayload && payload === undefined) {
        warn(`the handler of task "${name}" takes a payload, but its scheduled runs have none: set the option payload`);
      }
    }
    const fields = { app: this.#name, queues: [this.#queue], force, dry_run: dryRun, move_runs: move, removed };
    return sync(this.client, this.#entries, fields);
  }

  /** Returns a worker with the handlers of the tasks defined so far. By default it claims from all their queues. */
  worker(options: Partial<WorkerOptions> = {}): Worker {
    const queues = options.queues ?? (this.#entries.length > 0 ? this.#taskQueues : [this.#queue]);
    const workerOptions = { ...this.#clientOptions, ...options, queues };
    appParts.set(workerOptions, { name: this.#name, relay: this.#relay });
    const worker = new Worker(this.#endpoints, workerOptions);
    if (queues.length > 1 && !options.queues && !options.weights) {
      warn(
        `the worker takes its queues in this order of preference: ${queues.join(', ')}. ` +
          'The option queues sets the order, and weights makes them take turns',
      );
    }
    for (const { task, formerNames, handling } of this.#entries) {
      for (const name of [task.name, ...formerNames]) worker.task(name, task.handler, { steps: false, ...handling });
    }
    for (const middleware of this.#jobMiddleware) worker.aroundJob(middleware);
    this.#workers.push(worker);
    return worker;
  }

  get #taskQueues(): string[] {
    return [...new Set(this.#entries.map(({ queue }) => queue))];
  }
}
