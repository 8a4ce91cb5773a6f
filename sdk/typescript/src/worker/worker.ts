// The worker's public interface: its handlers, its start and its drain.
import type { ClaimedRun } from '../generated/types.js';
import type { Endpoints } from '../http/settings.js';
import { Dispatcher } from './dispatcher.js';
import type { Handler } from './job.js';
import { resolveWorkerSettings, type WorkerOptions, type WorkerSettings } from './options.js';

/** Claims runs from queues, and passes them to handlers. */
export class Worker {
  readonly #settings: WorkerSettings;
  readonly #dispatcher: Dispatcher;
  /** The keys are `task NAME`, `undo NAME` and `default`. */
  readonly #handlers = new Map<string, Handler>();
  #hasStarted = false;

  /** If `endpoints` is `undefined`, they are those of `CAMPANILE_ENDPOINT` or else of `campanile dev`. */
  constructor(endpoints: Endpoints | undefined, options: WorkerOptions) {
    this.#settings = resolveWorkerSettings(endpoints, options);
    this.#dispatcher = new Dispatcher(this.#settings, (run) => this.#findHandler(run));
  }

  /** The name under which the cluster lists this worker. */
  get name(): string {
    return this.#settings.name;
  }

  /** Handles the runs of the task or workflow step with this name. */
  task<Payload = unknown, Checkpoint = unknown>(name: string, handler: Handler<Payload, Checkpoint>): this {
    return this.#register(`task ${name}`, handler as Handler);
  }

  /** Handles the undo of the workflow step with this name. */
  undo<Payload = unknown, Checkpoint = unknown>(step: string, handler: Handler<Payload, Checkpoint>): this {
    return this.#register(`undo ${step}`, handler as Handler);
  }

  /** Handles the runs that no other handler does. */
  default<Payload = unknown, Checkpoint = unknown>(handler: Handler<Payload, Checkpoint>): this {
    return this.#register('default', handler as Handler);
  }

  /** Processes runs until the worker has drained. Errors of handlers and of the cluster do not end it. */
  async run(): Promise<void> {
    if (this.#handlers.size === 0) throw new Error('the worker has no handler: call task() or default() first');
    if (this.#hasStarted) throw new Error('a worker can run only once');
    this.#hasStarted = true;
    const { signals } = this.#settings;
    const stopListening = (): void => signals.forEach((signal) => process.off(signal, onSignal));
    const onSignal = (): void => {
      // A second signal has its default effect, and ends the process.
      stopListening();
      this.drain();
    };
    signals.forEach((signal) => process.on(signal, onSignal));
    try {
      await this.#dispatcher.run();
    } finally {
      stopListening();
    }
  }

  /** Stops claiming. `run` resolves once the running handlers have ended and their results are reported. */
  drain(): void {
    this.#dispatcher.drain();
  }

  #register(key: string, handler: Handler): this {
    if (typeof handler !== 'function') throw new TypeError(`the handler for "${key}" is not a function`);
    if (this.#handlers.has(key)) throw new Error(`there is already a handler for "${key}"`);
    this.#handlers.set(key, handler);
    return this;
  }

  #findHandler({ task, workflow }: ClaimedRun): Handler | undefined {
    const ofTask = this.#handlers.get(`task ${task}`);
    // An undo must never reach the handler of its step, which would do the step again.
    const ofStep = workflow && this.#handlers.get(`${workflow.undo ? 'undo' : 'task'} ${workflow.step}`);
    // The run of a `target` step belongs to the workflow's task, so the step's name says more.
    return (task === workflow?.task ? (ofStep ?? ofTask) : (ofTask ?? ofStep)) ?? this.#handlers.get('default');
  }
}
