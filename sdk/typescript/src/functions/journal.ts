// The rules of a durable function, for one claim. They have their numbers from docs/reference/functions.md.
//
// It must never start an operation after the function has begun to stop, or before the failures that the code has seen
// are stored.
import { describe } from '../errors.js';
import type { ClaimedJournal, RunStepsResult, StepReport, StepView } from '../generated/types.js';
import { toStoredJson } from '../json.js';
import { PermanentError, Release, RetryLater, Throttled } from '../worker/job.js';
import type { Failure, StepsAnswer, StepsItem } from '../worker/messages.js';
import { requestedResult, shorten } from '../worker/results.js';
import { takeBatch } from '../worker/step-sender.js';
import { checkStep, type AskedStep, type CheckedStep, type StepFields } from './input.js';
import { Replay } from './replay.js';
import { StepFailed, WaitTimedOut } from './step-failed.js';
import { labelOf, patternOf } from './steps.js';

const MAX_STEPS = 10_000;
const PARALLEL_BODIES = 16;
const OVERLOADED_DELAY = 1;
/** Any text of this length fits in 4 KiB. The cluster would shorten a longer one, and a replay would see another reason. */
const MAX_WHY_LENGTH = 1360;
const ANNOUNCEMENT = { doubt: 'an attempt was lost, and may have sent it' };
const UNSTORED = "a step's result was not stored";
const FOR_GOOD = 'the function cannot go on';
const TOO_MANY_STEPS = `a function may have at most ${MAX_STEPS} steps. Split the items into chunks, with one step or one called function for each`;
const TOO_MANY_BYTES =
  "the function's steps have reached the limit of 16 MiB. Store large values elsewhere, and return references to them";

/** What a journal needs of its attempt. */
export interface JournalHost {
  send(item: StepsItem): Promise<StepsAnswer>;
  /** Returns why no step may start now, if so. */
  obstacle(): Error | undefined;
  /** Whether the code has learnt that it must stop. */
  hasSeenStop(): boolean;
  /** Sets what the attempt's failure says about the work. */
  setFailure(failure: Failure): void;
  /** Leaves the run to other workers. */
  handOver(): void;
}

/** Unwinds the handler. The journal knows why, so catching it changes nothing. */
export class Stopped extends Error {
  override name = 'Stopped';
}

/** The journal does not fit this worker's code. The run fails unless another worker can continue it. */
class OtherCode extends PermanentError {}

export class Journal {
  /** How the attempt ends, whatever the handler does (rule 4). */
  stop: Error | undefined;
  readonly replay = new Replay();
  readonly #claimed: ClaimedJournal;
  readonly #changed: readonly RegExp[];
  readonly #host: JournalHost;
  readonly #rows = new Map<string, StepView>();
  readonly #reached = new Set<string>();
  /** The stored steps that the code has yet to reach (rule 5). */
  readonly #unreached = new Map<string, StepView>();
  /** The failures that the code has seen, and that are not stored as handled (rule 3). */
  readonly #thrown: StepReport[] = [];
  /** Each ends the wait for a running body. */
  readonly #running = new Set<(error: Error) => void>();
  /** Counts the bodies that have run, and whose outcomes the cluster has not confirmed (rule 7). */
  #unstored = 0;
  #announces: boolean;
  #isFull = false;
  #mayStart = true;

  constructor(claimed: ClaimedJournal, changed: readonly string[], host: JournalHost) {
    this.#claimed = claimed;
    this.#changed = changed.map(patternOf);
    this.#host = host;
    this.#announces = claimed.announce ?? false;
  }

  async load(): Promise<void> {
    let after = this.#claimed.rows > 0 ? 0 : undefined;
    while (after !== undefined) after = (await this.#request({ after })).next ?? undefined;
    for (const [name, row] of this.#rows) if (isFinal(row) || row.outcome_unknown) this.#unreached.set(name, row);
    this.replay.begin(this.#rows.keys());
    this.#host.setFailure('error');
  }

  /** Does one operation, and returns the result of each of its steps. */
  async perform(asked: AskedStep[]): Promise<unknown[]> {
    this.#checkStop();
    const steps: CheckedStep[] = [];
    for (const one of asked) {
      steps.push(this.#reach(await checkStep(this.#claimed.seed, one).catch((error) => this.#refuse(one, error))));
    }
    const fresh = steps.filter((step) => !this.#isStored(step));
    if (fresh.length > 0) {
      this.replay.suspend();
      await this.#act(fresh).finally(() => this.replay.resume());
    }
    this.#checkStop();
    this.#checkSucceeded(steps);
    return Promise.all(steps.map((step) => this.#output(step)));
  }

  /** Comes before a success. */
  async finish(): Promise<void> {
    this.#checkStop();
    this.#checkReached('returned');
    await this.#store(this.#thrown.splice(0));
  }

  /** Returns what ends the attempt, if the function has stopped (rule 7). */
  explainStop(): Error | undefined {
    if (this.stop && this.#unstored > 0) {
      this.#host.setFailure('unknown');
      return within(UNSTORED, this.stop);
    }
    if (!(this.stop instanceof PermanentError)) return this.stop;
    this.#host.setFailure('stopped');
    if (this.stop instanceof OtherCode) this.#host.handOver();
    return within(FOR_GOOD, this.stop);
  }

  /** Stops the function in the middle of an operation. The bodies that are running still store their results. */
  interrupt(stop: Error): void {
    this.#mayStart = false;
    this.#note(stop);
  }

  /** Stops waiting for the running bodies, which leaves them in doubt. */
  abandonBodies(): void {
    for (const reject of this.#running) reject(new Error('the function failed while this body was running'));
  }

  #reach(step: CheckedStep): CheckedStep {
    if (this.#reached.has(step.name)) this.#refuse(step, 'the name is used twice');
    this.#reached.add(step.name);
    this.replay.reach(step.name);
    const row = this.#unreached.get(step.name);
    this.#unreached.delete(step.name);
    if (!row || row.key === step.key) return step;
    const problem = this.#problemOfChange(step, row);
    if (problem) this.#halt(new OtherCode(`${labelOf(step.name)} ${problem}`));
    return step.body ? { ...step, key: row.key as string } : step;
  }

  /** Rule 6. */
  #problemOfChange({ name, kind }: CheckedStep, row: StepView): string | undefined {
    if (row.kind !== kind) return `is stored as a ${row.kind}, and is a ${kind} now`;
    if (isApproval(row))
      return 'has another prompt or other data now, for which its signal does not hold. Restore the code';
    const wait = [...this.#unreached.values()].find((one) => isApproval(one) && !this.#isChanged(one.step));
    if (wait) {
      const advice = 'Restore the code, or name both steps in `changed` if it does';
      return `has another input now, for which the signal of ${labelOf(wait.step)} may not hold. ${advice}`;
    }
    if (this.#isChanged(name)) return undefined;
    return 'has another input now. Restore the code, or name the step in `changed`';
  }

  #isChanged(name: string): boolean {
    return this.#changed.some((pattern) => pattern.test(name));
  }

  /** Rule 5. */
  #checkReached(action: string): void {
    for (const name of this.#unreached.keys()) {
      if (this.#isChanged(name)) continue;
      const advice =
        'Restore the code. `changed` is only for a step that was inserted or removed on purpose: ' +
        'going on after a refund would ship an order unpaid, and a renamed step would run again';
      this.#halt(new OtherCode(`the code ${action} without reaching the stored ${labelOf(name)}. ${advice}`));
    }
  }

  #checkMayStart(step: CheckedStep): void {
    const obstacle = this.#mayStart ? this.#host.obstacle() : new Release();
    if (obstacle) this.#halt(named(step, obstacle));
    if (this.#isFull && !this.#rows.has(step.name)) {
      this.#refuse(step, this.#rows.size >= MAX_STEPS ? TOO_MANY_STEPS : TOO_MANY_BYTES);
    }
  }

  /** No member of `all` may start unless the journal has a row for each. */
  #checkFit(steps: CheckedStep[]): void {
    const added = steps.filter(({ name }) => !this.#rows.has(name));
    const excess = added[Math.max(MAX_STEPS - this.#rows.size, 0)];
    if (excess) this.#refuse(excess, TOO_MANY_STEPS);
  }

  async #act(steps: CheckedStep[]): Promise<void> {
    for (const step of steps) {
      if (!this.#isChanged(step.name)) this.#checkReached(`asked for ${labelOf(step.name)}`);
      this.#checkMayStart(step);
    }
    this.#checkFit(steps);
    const openings = steps.flatMap((step) => this.#opening(step));
    await this.#store(this.#thrown.splice(0));
    this.#checkStop();
    const bodies = steps.filter(({ body }) => body);
    // Any other write ends the node's doubt about the lost attempt, so the announcements come first.
    const announcements = this.#announces ? bodies.map((step) => reportOf(step, ANNOUNCEMENT)) : [];
    await this.#store([...announcements, ...openings]);
    const waiting = bodies.filter((step) => !this.#isStored(step)).values();
    const runEach = async (): Promise<void> => {
      for (const step of waiting) {
        await this.#run(step).catch((error) => error instanceof Stopped || this.#note(named(step, error)));
      }
    };
    await Promise.all(bodies.slice(0, PARALLEL_BODIES).map(runEach));
  }

  #opening(step: CheckedStep): StepReport[] {
    try {
      return step.open ? [reportOf(step, step.open())] : [];
    } catch (error) {
      this.#refuse(step, error);
    }
  }

  /** Runs a body, and stores what became of it. */
  async #run(step: CheckedStep): Promise<void> {
    this.#checkMayStart(step);
    const startedAt = performance.now();
    const fields = await this.#invoke(step).then(
      (output) => this.#onReturn(step, output),
      (error) => this.#onThrow(step, error),
    );
    const took = `${Math.round(performance.now() - startedAt)}ms`;
    if (!fields) return;
    this.#unstored++;
    await this.#request({ steps: [reportOf(step, { ...fields, took })] });
    this.#unstored--;
  }

  #invoke({ body, key }: CheckedStep): Promise<unknown> {
    return new Promise((resolve, reject) => {
      this.#running.add(reject);
      const ended = body?.(key).finally(() => this.#running.delete(reject));
      ended?.then(resolve, reject);
    });
  }

  #onReturn(step: CheckedStep, output: unknown): StepFields | undefined {
    // It has probably not finished its work.
    if (this.#host.hasSeenStop()) return this.#onThrow(step, 'its body returned after it was told to stop');
    try {
      return { output: JSON.parse(toStoredJson(output ?? null)) };
    } catch (error) {
      const doubt = `invalid result: ${reasonOf(error)}`;
      this.#note(new PermanentError(`${labelOf(step.name)}: ${doubt}`));
      return { doubt };
    }
  }

  #onThrow(step: CheckedStep, error: unknown): StepFields | undefined {
    const why = reasonOf(error);
    const stop = named(step, error);
    if (stop instanceof PermanentError) {
      this.#rows.set(step.name, { step: step.name, state: 'failed', why });
      return undefined;
    }
    this.#note(stop);
    return { doubt: why };
  }

  #checkSucceeded(steps: CheckedStep[]): void {
    const others = steps.filter((step) => this.#row(step).state !== 'succeeded');
    const rows = others.map((step) => this.#row(step));
    if (!rows[0]) return;
    const unknown = rows.find((row) => row.outcome_unknown && !row.handled && row.state !== 'running');
    if (unknown) {
      const problem = `run ${unknown.run} may have had its effect (${whyOf(unknown)}). Retry, or settle the step`;
      this.#halt(new PermanentError(`${labelOf(unknown.step)} is in doubt: ${problem}`));
    }
    if (rows.some(({ state }) => state === 'running')) this.#halt(new Release());
    for (const step of others) {
      if (!this.#isStored(step)) this.#thrown.push(reportOf(step, { error: whyOf(this.#row(step)) }));
    }
    throw new (rows[0].timed_out ? WaitTimedOut : StepFailed)(rows[0].step, whyOf(rows[0]));
  }

  async #output(step: CheckedStep): Promise<unknown> {
    const { output = null } = this.#row(step);
    try {
      return step.read ? await step.read(output) : output;
    } catch (cause) {
      this.#halt(new OtherCode(labelOf(step.name), { cause }));
    }
  }

  /** Empties the list. */
  async #store(reports: StepReport[]): Promise<void> {
    while (reports.length > 0) await this.#request({ steps: takeBatch(reports, (report) => [report]).batch });
  }

  async #request(item: StepsItem): Promise<RunStepsResult> {
    const answer = await this.#host.send(item);
    if ('error' in answer || answer.status !== 200) this.#halt(refusalOf(item, answer));
    for (const row of answer.steps) if (row.state !== 'waiting') this.#rows.set(row.step, row);
    this.#announces = answer.announce ?? false;
    if (answer.full) this.#isFull = true;
    if (answer.cancelled) this.#mayStart = false;
    return answer;
  }

  #row({ name }: CheckedStep): StepView {
    return this.#rows.get(name) ?? this.#halt(new Error(`${labelOf(name)} is missing in the cluster's answer`));
  }

  #isStored(step: CheckedStep): boolean {
    return this.#rows.has(step.name) && isFinal(this.#row(step));
  }

  #checkStop(): void {
    if (this.stop) this.#halt(this.stop);
  }

  /** Among the members of `all`, the first of the most severe reasons wins. */
  #note(stop: Error): void {
    if (!this.stop || severityOf(stop) > severityOf(this.stop)) this.stop = stop;
  }

  #halt(stop: Error): never {
    this.#note(stop);
    throw new Stopped(`the function ${stop instanceof Release ? 'continues later' : 'has failed'}: rethrow this error`);
  }

  /** Fails the run, and not the step. */
  #refuse({ name }: { name: string }, problem: unknown): never {
    this.#halt(new PermanentError(`${labelOf(name)}: ${describe(problem)}`));
  }
}

function reportOf({ name, key }: CheckedStep, fields: StepFields): StepReport {
  return { step: name, key, ...fields };
}

function isFinal({ state, handled }: StepView): boolean {
  return state === 'succeeded' || handled === true;
}

function isApproval({ kind, state }: StepView): boolean {
  return kind === 'wait' && state === 'succeeded';
}

function whyOf({ why, state }: StepView): string {
  return why || state;
}

function reasonOf(error: unknown): string {
  return shorten(describe(error), MAX_WHY_LENGTH);
}

function severityOf(stop: Error): number {
  if (stop instanceof Release) return stop instanceof Throttled ? 1 : 0;
  return stop instanceof PermanentError ? 3 : 2;
}

function named({ name }: CheckedStep, cause: unknown): Error {
  return within(labelOf(name), cause);
}

/** Returns an error that begins with the context, and has the meaning and the stack of this one. */
function within(context: string, cause: unknown): Error {
  const requested = requestedResult(cause);
  if (requested?.result === 'release') return new (requested.throttled ? Throttled : Release)(requested.retry ?? 0);
  if (requested?.result !== 'fail') return new Error(context, { cause });
  if (requested.retry === 'never') return new PermanentError(context, { cause });
  return new RetryLater(context, requested.retry, { cause });
}

function refusalOf({ steps = [] }: StepsItem, answer: StepsAnswer): Error {
  const refused = steps['error' in answer ? 0 : answer.steps.length];
  const subject = refused ? labelOf(refused.step) : 'the journal';
  // A release would hide that a step may have been sent.
  if ('error' in answer) return new (answer.isInvalid ? PermanentError : Error)(`${subject}: ${answer.error}`);
  const { code, detail, cancelled } = answer;
  if (code === 'lease_lost' || cancelled) return new Release();
  if (code === 'overloaded') return new Release(OVERLOADED_DELAY);
  const message = detail?.startsWith('step ') ? detail : `${subject}: ${detail}`;
  if (code === 'signal_refused') return new OtherCode(message);
  return code === 'task_not_found' ? new Error(message) : new PermanentError(message);
}
