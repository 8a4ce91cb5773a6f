// Runs a durable function once for `callHandler`. The journal is the worker's own, and this module answers for the cluster.
import { describe } from '../errors.js';
import { Execution } from '../functions/execution.js';
import { Journal } from '../functions/journal.js';
import { labelOf, type Steps } from '../functions/steps.js';
import type { StepReport, StepView } from '../generated/types.js';
import { isError } from '../values.js';
import { PermanentError } from '../worker/job.js';
import type { StepsAnswer, StepsItem } from '../worker/messages.js';
import { throughJson } from './schema.js';

/** What a function's waits and calls get in a test. */
export interface StepAnswers {
  /**
   * The output of each wait, by its name. For a wait with `signal`, that name has the list of its messages. An `Error`
   * is a rejection. A wait that gets nothing times out if it has a timeout, and otherwise fails the test.
   */
  signals?: Record<string, unknown>;
  /**
   * The result of each called task, by the task's name, or a function that makes it from the payload. A
   * `PermanentError` of that function becomes `StepFailed`.
   */
  calls?: Record<string, unknown>;
}

type Outcome = Omit<StepView, 'step'>;

const succeeded = (output: unknown): Outcome => ({ state: 'succeeded', output: throughJson(output) });
const failed = (error: unknown): Outcome => ({ state: 'failed', why: describe(error) });

export class TestSteps {
  readonly #journal: Journal;
  readonly #signals: Map<string, unknown>;
  readonly #calls: Map<string, unknown>;
  readonly #allowedCalls: readonly string[] | undefined;

  /** Without `allowedCalls`, the function may call any task. */
  constructor(seed: string, { signals = {}, calls = {} }: StepAnswers, allowedCalls: readonly string[] | undefined) {
    this.#signals = new Map(Object.entries(signals));
    this.#calls = new Map(Object.entries(calls));
    this.#allowedCalls = allowedCalls;
    this.#journal = new Journal({ seed, rows: 0, attempts_left: 1 }, [], {
      send: (item) => this.#answer(item),
      obstacle: () => undefined,
      hasSeenStop: () => false,
      setFailure: () => undefined,
      handOver: () => undefined,
    });
  }

  run(handler: (steps: Steps) => unknown): Promise<unknown> {
    const execution = new Execution(this.#journal);
    return execution.run(() => handler(execution.steps));
  }

  async #answer({ steps: reports = [] }: StepsItem): Promise<StepsAnswer> {
    const steps: StepView[] = [];
    for (const report of reports) {
      try {
        steps.push({ step: report.step, ...(await this.#outcomeOf(report)) });
      } catch (cause) {
        // The function must not be able to catch a mistake of the test.
        this.#journal.interrupt(new Error(labelOf(report.step), { cause }));
        return { error: describe(cause) };
      }
    }
    return { run: '', status: 200, attempts_left: 1, steps };
  }

  async #outcomeOf(report: StepReport): Promise<Outcome> {
    if (report.error) return { ...failed(report.error), handled: true };
    if (report.doubt) return { ...failed(report.doubt), outcome_unknown: true };
    if (report.task) return this.#call(report.task, report.payload ?? null);
    return report.signal ? this.#wait(report) : succeeded(report.output);
  }

  async #call(task: string, payload: unknown): Promise<Outcome> {
    if (this.#allowedCalls?.includes(task) === false) throw new Error(`the task "${task}" is not in durable.calls`);
    if (!this.#calls.has(task)) throw new Error(`callHandler needs a result for "${task}" in calls`);
    const given = this.#calls.get(task);
    try {
      return succeeded(typeof given === 'function' ? await given(payload) : given);
    } catch (error) {
      if (!(error instanceof PermanentError)) throw error;
      return failed(error);
    }
  }

  #wait({ step, signal, timeout }: StepReport): Outcome {
    const name = signal?.name ?? step;
    const given = this.#signals.get(name);
    const messages = !this.#signals.has(name) ? [] : signal?.name ? given : [given];
    if (!Array.isArray(messages)) throw new TypeError(`"${name}" in signals must be a list of messages`);
    if (messages.length === 0) {
      if (!timeout) throw new Error(`callHandler needs a signal for "${name}" in signals`);
      return { ...failed(`no signal came within ${timeout}`), timed_out: true };
    }
    const [message, ...rest] = messages;
    if (signal?.name) this.#signals.set(name, rest);
    return isError(message) ? failed(message) : succeeded(message);
  }
}
