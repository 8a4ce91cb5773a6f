// The lease thread's work: it claims runs, confirms them, renews their leases and reports their results, in batches.
// Where it can, the call that reports results also claims the next runs.
//
// A heartbeat must never wait for a completion. Heartbeats continue until a run's result is reported or the cluster
// says that the lease is lost, even for a handler that was told to stop. A handler is abandoned only once the worker no
// longer holds its run.
import { describe, errorOfItem, UNKNOWN_FIELD, type CampanileError } from '../errors.js';
import type { Operations } from '../generated/operations.js';
import type { BeatenRun, BeatRun, CompletedRun, CompleteRun } from '../generated/types.js';
import { parseDuration, pause } from '../time.js';
import { Claimer, type Answer, type Clients } from './claimer.js';
import { Lease } from './lease.js';
import type { LogSender } from './log-sender.js';
import {
  now,
  TIMED_OUT,
  type FromThread,
  type Permit,
  type Progress,
  type Result,
  type ThreadData,
  type ToThread,
} from './messages.js';
import {
  AnswerTimeout,
  fateAfter,
  FORBIDDEN,
  INVALID,
  isRejectedBody,
  mayBeDueToOneItem,
  postResults,
  RETRY_DELAY_MS,
  transferMs,
} from './resending.js';
import { StepSender } from './step-sender.js';
import { Watchdog } from './watchdog.js';

/** How long a run of a claim with `confirm` waits for a slot, or for a blocked main thread. Then it is declined. */
const MAX_WAIT_MS = 100;
/** How long a permit lasts. A busy worker then needs no messages for most of its polls. */
const PERMIT_MS = 50;
/** How long free slots wait for the results of an idle worker's new runs, so that one claim serves both. */
const LINGER_MS = 5;
/** How long a result waits for those of the handlers that are about to start. */
const GATHER_MS = 5;
/** How long results wait for an earlier call, so that they share the next one. A silent call holds them no longer. */
const HOLD_MS = 250;
const MAX_COMPLETIONS = 1000;
/** The least time between the heartbeats that changes of progress cause. */
const PROGRESS_INTERVAL_MS = 1000;
/**
 * The most bytes of checkpoints, progress, outputs and errors in one call. It holds the largest result with its progress,
 * and the rest of the body limit is for other fields.
 */
const MAX_ATTACHED_BYTES = 640 << 10;

const OK = 200;
const CONFLICT = 409;

export class LeaseKeeper {
  readonly #client: Operations;
  readonly #claimer: Claimer;
  readonly #logs: LogSender;
  readonly #steps: StepSender;
  readonly #worker: string;
  readonly #concurrency: number;
  readonly #leaseMs: number;
  readonly #hungAfterMs: number;
  readonly #isStarting: Int32Array;
  readonly #post: (message: FromThread) => void;
  readonly #watchdog: Watchdog;
  readonly #completionTimeout: AnswerTimeout;
  /** The attempts that the worker holds, by key: from their claim until their result is taken. */
  readonly #leases = new Map<number, Lease>();
  #nextKey = 0;
  #isPermitRequested = false;
  #permittedUntil = 0;
  #isBeating = false;
  #beatNotBefore = 0;
  #progressNotBefore = 0;
  #completeNotBefore = 0;
  #completionBatch = MAX_COMPLETIONS;
  #timer: NodeJS.Timeout | undefined;
  #timerAt = Infinity;
  #isScheduled = false;

  constructor(clients: Clients, logs: LogSender, data: ThreadData, post: (message: FromThread) => void) {
    const { worker, concurrency, leaseMs, hungAfterMs, isStarting } = data;
    this.#client = clients.retrying;
    this.#claimer = new Claimer(clients, data, post, (answer) => {
      if (answer) this.#offer(answer, []);
      this.#schedule();
    });
    this.#steps = new StepSender(clients.retrying, data, post);
    this.#logs = logs;
    logs.onRelease = () => this.#schedule();
    this.#worker = worker;
    this.#concurrency = concurrency;
    this.#leaseMs = leaseMs;
    this.#hungAfterMs = hungAfterMs;
    this.#isStarting = isStarting;
    this.#post = post;
    this.#completionTimeout = new AnswerTimeout(leaseMs);
    this.#watchdog = new Watchdog(hungAfterMs, () =>
      [...this.#leases.values()].some(({ isConfirmed, result }) => isConfirmed || result),
    );
    this.#schedule();
  }

  receive(message: Exclude<ToThread, { type: 'token' }>): void {
    if (message.type === 'lines') return this.#logs.add(message);
    if (message.type === 'steps') return this.#steps.add(message.id, this.#leases.get(message.key), message.item);
    if (message.type === 'polled') return this.#claimer.receive(message.id, message);
    if (message.type === 'flush') return this.#logs.flush();
    if (message.type === 'finish') this.#logs.end(message.key);
    if (message.type === 'finish' && message.result.result !== 'decline') this.#claimer.sizer.noteJob(message.slotMs);
    // The results of short handlers then share one call, and do not wake this thread one by one.
    if (message.type === 'finish' && !this.#isScheduled) Atomics.wait(this.#isStarting, 0, 1, GATHER_MS);
    const lease = 'key' in message ? this.#leases.get(message.key) : undefined;
    if (message.type === 'confirm') void this.#confirm(message.keys.map((key) => this.#leases.get(key) as Lease));
    else if (message.type === 'abandoned') this.#watchdog.stop();
    else if (message.type === 'permit') this.#onPermit(message);
    else if (message.type === 'drain') this.#drain();
    else if (message.type === 'progress' && lease) lease.addProgress(message.progress);
    else if (message.type === 'checkpoint' && lease && !lease.isHung) lease.checkpoint = message;
    else if (message.type === 'finish' && lease) lease.finish(message.result);
    this.#schedule();
  }

  #drain(): void {
    this.#claimer.drain();
    this.#steps.isDraining = true;
  }

  /** Calls `#advance` once for all the changes of this turn of the event loop. */
  #schedule(): void {
    if (this.#isScheduled) return;
    this.#isScheduled = true;
    setImmediate(() => {
      this.#isScheduled = false;
      this.#advance();
    });
  }

  /** Does what is due, and sets the timer for what is due next. */
  #advance(): void {
    const time = now();
    let beatAt = Infinity;
    let wakeAt = Infinity;
    for (const lease of this.#leases.values()) {
      // Until a job has ended, claims go without `confirm`. They get no runs ahead, and a slow event loop still gets runs.
      if (time >= lease.takeBackAt && lease.takeBack()) this.#claimer.isHealthy = false;
      wakeAt = Math.min(wakeAt, lease.takeBackAt);
      if (!lease.isConfirmed) continue;
      const abandonAt = this.#abandonAt(lease);
      if (time >= abandonAt) {
        lease.lose(false);
        this.#abandon(lease);
        continue;
      }
      wakeAt = Math.min(wakeAt, abandonAt);
      if (lease.isLost) {
        this.#settleCheckpoint(lease, lease.checkpoint, 'the worker no longer holds the run');
        continue;
      }
      wakeAt = Math.min(wakeAt, this.#enforceTimeout(lease, time));
      if (time < lease.expiresAt) wakeAt = Math.min(wakeAt, lease.expiresAt);
      else if (!lease.result) this.#stop(lease, 'the lease has expired: no node has acknowledged a heartbeat');
      beatAt = Math.min(beatAt, lease.beatAt);
      // A result takes the progress along.
      if (lease.progress && !lease.result) beatAt = Math.min(beatAt, this.#progressNotBefore);
    }
    if (!this.#isBeating) {
      const dueAt = Math.max(beatAt, this.#beatNotBefore);
      if (dueAt <= time) void this.#beat();
      else wakeAt = Math.min(wakeAt, dueAt);
    }
    wakeAt = Math.min(wakeAt, this.#completeIfDue(time));
    wakeAt = Math.min(wakeAt, this.#pollIfDue(time));
    if (this.#claimer.isDraining && this.#held === 0) this.#post({ type: 'drained' });
    // Waking too early costs less than a new timer for each job.
    if (wakeAt >= this.#timerAt) return;
    clearTimeout(this.#timer);
    this.#timerAt = wakeAt;
    this.#timer = setTimeout(() => {
      this.#timerAt = Infinity;
      this.#schedule();
    }, wakeAt - time);
  }

  /** Stops a handler at its timeout, and gives it up if it is hung. Returns when to look again. */
  #enforceTimeout(lease: Lease, time: number): number {
    if (lease.result) return Infinity;
    if (time < lease.timesOutAt) return lease.timesOutAt;
    this.#stop(lease, TIMED_OUT);
    const hungAt = lease.timesOutAt + this.#hungAfterMs;
    if (time < hungAt) return hungAt;
    lease.giveUpHung();
    return Infinity;
  }

  /** The runs that the worker has or may get. */
  get #held(): number {
    return this.#leases.size + this.#claimer.reserved;
  }

  #onPermit({ fields }: Permit): void {
    this.#isPermitRequested = false;
    this.#permittedUntil = now() + PERMIT_MS;
    this.#claimer.fields = fields;
  }

  /** Returns when to try again. */
  #pollIfDue(time: number): number {
    const { reserved, isDraining, pollNotBefore } = this.#claimer;
    if (reserved > 0 || isDraining || this.#held >= this.#concurrency || this.#isPermitRequested) return Infinity;
    if (time < pollNotBefore) return pollNotBefore;
    if (time < this.#permittedUntil) {
      void this.#claimer.poll(this.#leases.size);
    } else {
      this.#isPermitRequested = true;
      this.#post({ type: 'needPermit' });
    }
    return Infinity;
  }

  /** A lease that has only expired on this side may still be renewed, but a drain does not wait for that. */
  #abandonAt({ result, lostAt, expiresAt }: Lease): number {
    return result ? Infinity : (lostAt ?? (this.#claimer.isDraining ? expiresAt : Infinity)) + this.#hungAfterMs;
  }

  #abandon(lease: Lease): void {
    this.#forget([lease]);
    this.#post({ type: 'abandon', key: lease.key });
    this.#watchdog.start(lease.held.run);
  }

  #free(leases: Lease[]): void {
    for (const lease of leases) if (lease.isHung) this.#abandon(lease);
    const keys = this.#forget(leases.filter(({ isHung }) => !isHung));
    if (keys.length > 0) this.#post({ type: 'free', keys });
  }

  /** Returns the keys of those that were still held. */
  #forget(leases: Lease[]): number[] {
    for (const { key, verdict } of leases) if (verdict) this.#post({ type: 'verdict', key, verdict });
    return leases.map(({ key }) => key).filter((key) => this.#leases.delete(key));
  }

  #stop(lease: Lease, reason: string): void {
    if (lease.isStopped) return;
    lease.stop(now());
    if (!lease.takeBack()) this.#post({ type: 'stop', key: lease.key, reason });
  }

  #report(message: string): void {
    this.#claimer.isHealthy = false;
    this.#post({ type: 'error', message });
  }

  /** Hands a claim's runs to the main thread. They take the place of the attempts that have `ended`. */
  #offer({ request, sentAt, claimed: response }: Answer, ended: Lease[]): void {
    if (response.order === 'drain') this.#post({ type: 'drain' });
    // The heartbeat's response says whether the cancelled runs have a grace period.
    if (response.cancelled?.length) this.#leases.forEach((lease) => (lease.isBeatRequested = true));
    if (response.runs.length === 0) return this.#free(ended);
    const freed = this.#forget(ended);
    const wasIdle = [...this.#leases.values()].every(({ result }) => result);
    const time = now();
    const beatWithinMs = parseDuration(response.beat_within);
    const cells = new BigInt64Array(new SharedArrayBuffer(2 * response.runs.length * BigInt64Array.BYTES_PER_ELEMENT));
    const runs = response.runs.map((claimed, index) => {
      const lease = new Lease(this.#nextKey++, claimed, cells, index, time, beatWithinMs);
      const timeout = response.timeouts?.[index];
      if (timeout) lease.timesOutAt = time + parseDuration(timeout);
      if (request.confirm) lease.takeBackAt = time + MAX_WAIT_MS;
      if (claimed.confirmed) lease.confirmUntil(sentAt + parseDuration(claimed.expires_in), this.#leaseMs);
      this.#leases.set(lease.key, lease);
      return { key: lease.key, claimed, mayStart: lease.isConfirmed };
    });
    const fields = { handlers: request.handlers, durable: request.durable };
    this.#post({ type: 'offer', runs, cells, fields, freed });
    this.#claimer.pollNotBefore = wasIdle && runs.every(({ mayStart }) => mayStart) ? time + LINGER_MS : 0;
    this.#schedule();
  }

  /** Sends the first heartbeat of claimed runs. Only the runs that it confirms may start. */
  async #confirm(leases: Lease[]): Promise<void> {
    const { durationMs, beatTimeoutMs } = leases[0] as Lease;
    const request = { worker: this.#worker, runs: leases.map(({ held }) => held) };
    const giveUpAt = now() + Math.max(this.#leaseMs, durationMs);
    const timeout = beatTimeoutMs / 1000;
    let items: BeatenRun[] | undefined;
    let sentAt = now();
    for (; sentAt < giveUpAt; sentAt = now()) {
      try {
        items = (await this.#client.beat(request, { timeout })).runs;
        break;
      } catch (error) {
        // The heartbeat may have confirmed the runs although its response was lost, so keep trying.
        this.#report(`a heartbeat failed: ${describe(error)}`);
        await pause(RETRY_DELAY_MS);
      }
    }
    for (const [index, lease] of leases.entries()) {
      const item = items?.[index];
      if (item?.state === 'ok' && item.expires_in) lease.renew(sentAt, parseDuration(item.expires_in));
    }
    const keys = leases.filter(({ isConfirmed }) => isConfirmed).map(({ key }) => key);
    if (keys.length > 0) this.#post({ type: 'start', keys });
    this.#free(leases.filter(({ isConfirmed }) => !isConfirmed));
    this.#schedule();
  }

  /** Renews all leases in one call, which also carries progress and checkpoints. */
  async #beat(): Promise<void> {
    this.#isBeating = true;
    const leases = [...this.#leases.values()].filter((lease) => lease.isConfirmed && !lease.isLost);
    for (const lease of leases) lease.isBeatRequested = false;
    let budget = MAX_ATTACHED_BYTES;
    const checkpoints = leases.map(({ checkpoint }) =>
      checkpoint && (budget -= Buffer.byteLength(checkpoint.json)) >= 0 ? checkpoint : undefined,
    );
    const changes = leases.map(({ progress }) =>
      progress && (budget -= Buffer.byteLength(progress.json ?? '')) >= 0 ? progress : undefined,
    );
    const runs = leases.map(({ held }, index): BeatRun => {
      const json = checkpoints[index]?.json;
      return { ...held, ...progressFields(changes[index]), checkpoint: json && JSON.parse(json) };
    });
    const timeoutMs = Math.min(...leases.map(({ beatTimeoutMs }) => beatTimeoutMs));
    const sentAt = now();
    // What did not fit follows at once.
    if (budget >= 0 && changes.some(Boolean)) this.#progressNotBefore = sentAt + PROGRESS_INTERVAL_MS;
    try {
      const response = await this.#client.beat({ worker: this.#worker, runs }, { timeout: timeoutMs / 1000 });
      for (const [index, lease] of leases.entries()) {
        const item = response.runs[index];
        if (item?.expires_in) lease.settleProgress(changes[index]);
        this.#onBeat(lease, item, sentAt, checkpoints[index]);
      }
    } catch (error) {
      this.#beatNotBefore = now() + RETRY_DELAY_MS;
      this.#report(`a heartbeat failed: ${describe(error)}`);
      // Losing a checkpoint or progress is better than losing the leases, or than waiting for it without a lease.
      for (const [index, lease] of leases.entries()) {
        const isOverdue = lease.result ? lease.isOverdue(this.#claimer.isDraining) : now() >= lease.expiresAt;
        if (isRejectedBody(error)) lease.settleProgress(changes[index]);
        if (isRejectedBody(error)) this.#settleCheckpoint(lease, checkpoints[index], describe(error));
        else if (isOverdue) this.#settleCheckpoint(lease, lease.checkpoint, 'the lease has expired');
      }
    }
    this.#isBeating = false;
    this.#schedule();
  }

  #onBeat(lease: Lease, item: BeatenRun | undefined, sentAt: number, checkpoint: Lease['checkpoint']): void {
    const reason = item?.reason ?? 'no reason was given';
    // This comes first, because the short lease of a grace period would look like a timeout.
    if (item?.state === 'cancel') this.#stop(lease, `the run was cancelled: ${reason}`);
    if (item?.state === 'cancel' && item.expires_in) lease.hasGrace = true;
    if (item?.state === 'lost' || (item?.state === 'cancel' && !item.expires_in)) {
      lease.lose(item.state === 'cancel');
    } else if (item?.state !== 'refused' && item?.expires_in) {
      lease.renew(sentAt, parseDuration(item.expires_in));
      this.#settleCheckpoint(lease, checkpoint, item.code ? reason : undefined);
    } else {
      // The lease keeps its current expiry.
      this.#beatNotBefore = now() + RETRY_DELAY_MS;
      this.#settleCheckpoint(lease, checkpoint, reason);
      this.#report(`a heartbeat was rejected: ${reason}`);
    }
    if (lease.isLost) this.#stop(lease, 'the worker no longer holds the run');
  }

  /** Tells the handler the fate of a checkpoint, and stops sending it. A newer one stays pending. */
  #settleCheckpoint(lease: Lease, checkpoint: Lease['checkpoint'], error: string | undefined): void {
    if (!checkpoint) return;
    if (lease.checkpoint === checkpoint) lease.checkpoint = undefined;
    this.#post({ type: 'saved', key: lease.key, number: checkpoint.number, error });
  }

  /** Reports the results that are ready, in one call. Returns when to try again. */
  #completeIfDue(time: number): number {
    const leases: Lease[] = [];
    const runs: CompleteRun[] = [];
    let bytes = 0;
    let wakeAt = Infinity;
    let hasMore = false;
    for (const lease of this.#leases.values()) {
      if (!lease.result) continue;
      if (time < lease.reportAt) {
        wakeAt = Math.min(wakeAt, lease.reportAt);
        continue;
      }
      if (time < this.#completeNotBefore) return this.#completeNotBefore;
      const { result } = lease;
      // A pending checkpoint goes first, because the cluster rejects it after the completion.
      if ((lease.checkpoint && result.result !== 'succeed') || this.#logs.holdsBack(lease.key)) continue;
      const size = attachedBytes(result) + Buffer.byteLength(lease.progress?.json ?? '');
      hasMore = leases.length === this.#completionBatch || bytes + size > MAX_ATTACHED_BYTES;
      if (hasMore) break;
      bytes += size;
      lease.reportAt = Infinity;
      leases.push(lease);
      const output = 'output' in result && result.output ? JSON.parse(result.output) : undefined;
      runs.push({ run: lease.held.run, token: lease.held.token, ...result, ...progressFields(lease.progress), output });
    }
    if (leases.length > 0) void this.#complete(leases, runs, bytes);
    return hasMore ? this.#completeNotBefore : wakeAt;
  }

  async #complete(leases: Lease[], runs: CompleteRun[], bytes: number): Promise<void> {
    const heldUntil = (this.#completeNotBefore = now() + HOLD_MS + transferMs(bytes));
    try {
      const answer = await this.#completeAndClaim(leases, runs, this.#completionTimeout.seconds(bytes));
      const items = answer?.claimed.completions ?? (await this.#completeAlone(runs, bytes));
      this.#completionBatch = MAX_COMPLETIONS;
      const ended = leases.filter((lease, index) => !this.#requeueAfterAnswer(lease, items[index]));
      if (answer) this.#offer(answer, ended);
      else this.#free(ended);
    } catch (error) {
      this.#free(this.#requeueAfterError(leases, error));
    }
    if (this.#completeNotBefore === heldUntil) this.#completeNotBefore = 0;
    this.#schedule();
  }

  async #completeAlone(runs: CompleteRun[], bytes: number): Promise<CompletedRun[]> {
    const post = (runs: CompleteRun[]) =>
      this.#completionTimeout.call(bytes, (timeout) =>
        this.#client.complete({ worker: this.#worker, runs }, { timeout }),
      );
    return (await postResults(runs, post)).runs;
  }

  /** Returns nothing if the results must go in a call of their own. */
  #completeAndClaim(leases: Lease[], runs: CompleteRun[], timeout: number): Promise<Answer | undefined> | undefined {
    const held = this.#leases.size - leases.length;
    if (!this.#claimer.shouldCarry(held) || !leases.every(({ mayRefill }) => mayRefill)) return undefined;
    for (const lease of leases) lease.mayRefill = false;
    return this.#claimer.carry(runs, held, timeout);
  }

  /** Returns false if the attempt has ended. Otherwise its result is sent again. */
  #requeueAfterAnswer(lease: Lease, item: CompletedRun | undefined): boolean {
    const { status = 0, code, state } = item ?? {};
    lease.reportAt = 0;
    if (status === OK) {
      if (!lease.givesBack) this.#claimer.isHealthy = true;
      lease.accept(state);
      if (item?.untaken_messages) this.#warnOfUntaken(lease, item.untaken_messages);
      return false;
    }
    // A permission may take effect in a moment, and the node may be upgraded.
    if (item && (status === FORBIDDEN || code === UNKNOWN_FIELD)) {
      this.#report(`the result of run ${lease.held.run} was refused: ${errorOfItem(item).message}`);
      return this.#requeueLater(lease);
    }
    const reason = item?.detail ?? `status ${status}`;
    if (!lease.givesBack) this.#claimer.isHealthy = false;
    if (INVALID.includes(status) && replaceRejected(lease, reason)) return true;
    if (status === CONFLICT) lease.lose(code === 'run_finished');
    lease.refuse(reason);
    return false;
  }

  #warnOfUntaken({ held, task }: Lease, count: number): void {
    const messages = count === 1 ? '1 message' : `${count} messages`;
    this.#post({
      type: 'error',
      message: `run ${held.run} (task "${task}") succeeded with ${messages} that no wait took`,
    });
  }

  /** Returns the attempts whose results are given up. */
  #requeueAfterError(leases: Lease[], error: unknown): Lease[] {
    for (const lease of leases) lease.reportAt = 0;
    this.#report(`a completion failed: ${describe(error)}`);
    if (mayBeDueToOneItem(error)) {
      // Halving the batch finds that item.
      this.#completionBatch = Math.floor(leases.length / 2) || MAX_COMPLETIONS;
      if (leases.length > 1) return [];
    }
    return leases.filter((lease) => !this.#requeueAfterOwnError(lease, error));
  }

  #requeueAfterOwnError(lease: Lease, error: unknown): boolean {
    const fate = fateAfter(error, lease, this.#claimer.isDraining);
    if (fate === 'rejected' && replaceRejected(lease, describe(error))) return true;
    // A permission may take effect in a moment.
    const isFinal = fate === 'rejected' || (fate === 'refused' && (error as CampanileError).status !== FORBIDDEN);
    if (isFinal) lease.refuse(describe(error));
    return !isFinal && this.#requeueLater(lease);
  }

  /** Returns false if it is too late for the result. */
  #requeueLater(lease: Lease): boolean {
    // The results of different calls become due together, and share the next one.
    lease.reportAt = (Math.floor(now() / RETRY_DELAY_MS) + 1) * RETRY_DELAY_MS;
    if (!lease.isOverdue(this.#claimer.isDraining)) return true;
    lease.expireUnanswered();
    return false;
  }
}

/**
 * Replaces a result whose contents were rejected, and returns false if nothing can replace it. First the data of its
 * progress is left out. Then a failure loses its stack trace and its log's tail, and a success becomes a failure, without
 * a retry because that would repeat the work.
 */
function replaceRejected(lease: Lease, reason: string): boolean {
  const { result, progress } = lease;
  if (progress?.json) {
    lease.progress = { ...progress, json: undefined };
    return true;
  }
  if (result?.result === 'succeed') {
    const error = `the cluster rejected the output: ${reason}`;
    lease.result = { result: 'fail', failure: 'unknown', error, retry: 'never' };
    lease.problem = error;
  } else if (result?.result === 'fail' && (result.stack || result.output_tail)) {
    lease.result = { ...result, stack: undefined, output_tail: undefined };
  }
  return lease.result !== result;
}

function progressFields(change: Progress | undefined): Pick<BeatRun, 'progress' | 'progress_data'> | undefined {
  return change && { progress: change.fraction, progress_data: change.json && JSON.parse(change.json) };
}

function attachedBytes(result: Result): number {
  if (result.result === 'fail')
    return Buffer.byteLength(JSON.stringify([result.error, result.stack, result.output_tail]));
  return result.result === 'succeed' ? Buffer.byteLength(result.output ?? '') : 0;
}
