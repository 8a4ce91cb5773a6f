// Runs a durable handler, and lets it do one operation at a time (rule 1).
//
// Once operations overlap or outlive the handler, their promises must never settle. The code that waits for them may
// have no caller, as in `forEach(async …)`, and an unhandled rejection would end the process with all its runs.
import { warn } from '../errors.js';
import { PermanentError } from '../worker/job.js';
import type { AskedStep } from './input.js';
import { Stopped, type Journal } from './journal.js';
import { labelOf, type Steps } from './steps.js';

const ADVICE = 'Await each step before the next, nest none, and use steps.all instead of Promise.all';
/** A loop that catches every error would otherwise block the event loop for ever. */
const MAX_CAUGHT_STOPS = 100;

/** How many functions have been told to stop, and have not ended. */
let stopping = 0;

/** A function's own promise may reject with the stop before the code awaits it. That must not end the process. */
function onUnhandledRejection(reason: unknown): void {
  if (!(reason instanceof Stopped) && process.listenerCount('unhandledRejection') === 1) throw reason;
}

/** Ignores unhandled stops until the returned function is called. */
function ignoreUnhandledStops(): () => void {
  if (stopping++ === 0) process.on('unhandledRejection', onUnhandledRejection);
  // Node looks for unhandled rejections only at the end of the turn.
  return () => void setImmediate(() => --stopping === 0 && process.off('unhandledRejection', onUnhandledRejection));
}

/** A promise that starts its work when it is awaited. */
class Operation implements Promise<unknown> {
  readonly [Symbol.toStringTag] = 'Promise';
  readonly kind: AskedStep['kind'] | 'all';
  readonly asked: AskedStep[];
  readonly #start: (operation: Operation) => Promise<unknown>;
  #result: Promise<unknown> | undefined;

  constructor(kind: Operation['kind'], asked: AskedStep[], start: (operation: Operation) => Promise<unknown>) {
    this.kind = kind;
    this.asked = asked;
    this.#start = start;
  }

  get label(): string {
    return this.asked[0] ? labelOf(this.asked[0].name) : 'steps.all';
  }

  then: Promise<unknown>['then'] = (...callbacks) => (this.#result ??= this.#start(this)).then(...callbacks);
  catch: Promise<unknown>['catch'] = (callback) => this.then(undefined, callback);
  finally: Promise<unknown>['finally'] = (callback) => this.then().finally(callback);
}

export class Execution {
  readonly #journal: Journal;
  /** The operations that the code has made, and that have not ended. */
  readonly #open = new Set<Operation>();
  /** Set while an operation runs, and resolves at its end. */
  #current: Promise<unknown> | undefined;
  #caughtStops = 0;
  #hasEnded = false;
  #stopIgnoring: (() => void) | undefined;
  /** Stops waiting for the handler. */
  #leave = (): void => undefined;

  readonly steps = {
    run: (name: string, body: () => unknown, ...args: unknown[]) => this.#ask({ kind: 'run', name, body, args }),
    sleep: (name, length) => this.#ask({ kind: 'sleep', name, length }),
    wait: (name, options) => this.#ask({ kind: 'wait', name, options }),
    call: (name: string, task: string, payload: unknown) => this.#ask({ kind: 'call', name, task, payload }),
    all: (members) => this.#all(members),
  } satisfies { [Method in keyof Steps]: (...args: never[]) => Operation } as unknown as Steps;

  constructor(journal: Journal) {
    this.#journal = journal;
  }

  /** Returns the handler's output. If the function has stopped, it throws the reason instead. */
  async run(handler: () => unknown): Promise<unknown> {
    const journal = this.#journal;
    try {
      await journal.load();
      const left = new Promise<void>((resolve) => (this.#leave = resolve));
      const output = await Promise.race([handler(), left]);
      this.#end(this.#open);
      await journal.finish();
      return output;
    } catch (error) {
      // An error between making the members of `all` and awaiting them is no misuse.
      this.#end(this.#current ? this.#open : []);
      await this.#current;
      throw journal.explainStop() ?? error;
    } finally {
      journal.replay.suspend();
      this.#stopIgnoring?.();
    }
  }

  #end([unfinished]: Iterable<Operation>): void {
    this.#hasEnded = true;
    if (unfinished) this.#refuse(`the function ended before ${unfinished.label}. ${ADVICE}`);
  }

  #ask(step: AskedStep): Operation {
    return this.#create(step.kind, [step]);
  }

  #all(members: unknown): Operation {
    const isMember = (one: unknown): one is Operation => one instanceof Operation && ['run', 'call'].includes(one.kind);
    if (!Array.isArray(members) || !members.every(isMember)) {
      this.#abandon('steps.all takes one list of what steps.run and steps.call return, and no other promises');
      return this.#create('all', []);
    }
    for (const member of members) this.#open.delete(member);
    const asked = members.flatMap((member) => member.asked);
    return this.#create('all', asked);
  }

  #create(kind: Operation['kind'], asked: AskedStep[]): Operation {
    const operation = new Operation(kind, asked, this.#start);
    this.#open.add(operation);
    if (this.#hasEnded && !this.#journal.stop)
      warn(`${operation.label} does not run: its function has ended. ${ADVICE}`);
    return operation;
  }

  readonly #start = (operation: Operation): Promise<unknown> => {
    return new Promise((resolve, reject) => {
      if (this.#hasEnded) return;
      const other = [...this.#open].find((one) => one !== operation);
      if (other || this.#current)
        return this.#abandon(`${operation.label} overlaps ${(other ?? operation).label}. ${ADVICE}`);
      if (this.#journal.stop && ++this.#caughtStops > MAX_CAUGHT_STOPS) return this.#leave();
      const settle = (tell: (value: unknown) => void, value: unknown): void => {
        this.#open.delete(operation);
        this.#current = undefined;
        if (this.#hasEnded) return;
        if (value instanceof Stopped) this.#stopIgnoring ??= ignoreUnhandledStops();
        tell(value);
      };
      this.#current = this.#journal.perform(operation.asked).then(
        (results) => settle(resolve, operation.kind === 'all' ? results : results[0]),
        (error) => settle(reject, error),
      );
    });
  };

  /** Waits neither for the handler nor for its bodies: one of them may be waiting for a nested step. */
  #abandon(problem: string): void {
    this.#hasEnded = true;
    this.#refuse(problem);
    this.#journal.abandonBodies();
    this.#leave();
  }

  #refuse(problem: string): void {
    this.#journal.interrupt(this.#journal.stop ?? new PermanentError(problem));
  }
}
