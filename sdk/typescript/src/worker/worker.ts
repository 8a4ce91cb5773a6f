// The worker's public interface: its handlers, its start and its drain.
import { checkHandler, rejectUnknown } from '../checks.js';
import { checkDurable, type DurableOptions } from '../functions/steps.js';
import type { Endpoints } from '../http/settings.js';
import { Dispatcher } from './dispatcher.js';
import { Handlers, type Selector } from './handlers.js';
import type { JobHandler, JobMiddleware } from './job.js';
import { appParts, resolveWorkerSettings, type AppParts, type WorkerOptions, type WorkerSettings } from './options.js';
import { drainOnSignals } from './signals.js';

/**
 * Claims runs from queues, and passes them to handlers.
 *
 * A worker thread sends the heartbeats and results, so a handler that blocks the event loop keeps its lease. Runs that
 * arrive meanwhile return to their queue, and lose no attempt. If that handler is hung, the worker says so on standard
 * error. After four times `hungAfter`, and once it holds no other run, it kills the process. In a container, that needs
 * an init process (`docker run --init`).
 */
export class Worker {
  readonly #settings: WorkerSettings;
  readonly #dispatcher: Dispatcher;
  readonly #handlers: Handlers;
  readonly #relay: AppParts['relay'];
  #hasStarted = false;

  /** If `endpoints` is `undefined`, they are those of `CAMPANILE_ENDPOINT` or else of `campanile dev`. */
  constructor(endpoints: Endpoints | undefined, options: WorkerOptions) {
    this.#settings = resolveWorkerSettings(endpoints, options);
    const { name, relay } = appParts.get(options) ?? {};
    this.#relay = relay;
    this.#handlers = new Handlers(name);
    this.#dispatcher = new Dispatcher(this.#settings, this.#handlers);
  }

  /** The name under which the cluster lists this worker. */
  get name(): string {
    return this.#settings.name;
  }

  /**
   * Handles the runs of the task with this name. Unless `steps` is false, it also handles the workflow steps with this
   * name, and the steps of the workflow with this name.
   */
  task<Payload = unknown, Checkpoint = unknown>(
    name: string,
    handler: JobHandler<Payload, Checkpoint>,
    { steps = true, ...rest }: DurableOptions & { steps?: boolean } = {},
  ): this {
    return this.#register([{ task: name }, ...(steps ? [{ step: name }, { workflow: name }] : [])], handler, rest);
  }

  /**
   * Handles one step of one workflow.
   *
   * A step goes to the first of these that has a handler: its workflow and name together, the task that it triggers,
   * its name, and for a `target` step its workflow. An app's tasks get no steps by name. The worker warns once if a
   * step's name alone gives a handler another task's job.
   */
  step<Payload = unknown, Checkpoint = unknown>(
    workflow: string,
    step: string,
    handler: JobHandler<Payload, Checkpoint>,
    options?: DurableOptions,
  ): this {
    return this.#register([{ step, workflow }], handler, options);
  }

  /**
   * Handles the undo of the step with this name, in `workflow` or else in any workflow.
   *
   * An undo never goes to the handler of its step or its workflow.
   */
  undo<Payload = unknown, Checkpoint = unknown>(
    step: string,
    handler: JobHandler<Payload, Checkpoint>,
    { workflow, ...rest }: { workflow?: string } = {},
  ): this {
    rejectUnknown(rest);
    return this.#register([{ undo: step, workflow }], handler);
  }

  /** Handles the runs that no other handler does. */
  default<Payload = unknown, Checkpoint = unknown>(
    handler: JobHandler<Payload, Checkpoint>,
    options?: DurableOptions,
  ): this {
    return this.#register(['default'], handler, options);
  }

  /** Adds middleware around each attempt. The first one added is outermost. */
  aroundJob(middleware: JobMiddleware): this {
    checkHandler('aroundJob', middleware);
    this.#handlers.middleware.push(middleware);
    return this;
  }

  /** Processes runs until the worker has drained. Errors of handlers and of the cluster do not end it. */
  async run(): Promise<void> {
    if (this.#handlers.isEmpty) throw new Error('the worker has no handler: call task() or default() first');
    if (this.#hasStarted) throw new Error('a worker can run only once');
    this.#hasStarted = true;
    const onStopped = drainOnSignals(this.#settings.signals, () => this.drain());
    const stopping = new AbortController();
    const relaying = this.#relay?.(stopping.signal, this.#dispatcher.report);
    try {
      await this.#dispatcher.run();
    } finally {
      stopping.abort();
      await relaying;
      onStopped();
    }
  }

  /**
   * Stops claiming. `run` resolves once the running handlers have ended and their results are reported.
   *
   * The worker returns the runs that it has not started. It reports a handler that outlasts `drainTimeout` by
   * `hungAfter`.
   */
  drain(): void {
    this.#dispatcher.drain();
  }

  #register(selectors: [Selector, ...Selector[]], handler: unknown, options: DurableOptions = {}): this {
    this.#handlers.add(selectors, { handler: handler as JobHandler, ...checkDurable(options) });
    return this;
  }
}
