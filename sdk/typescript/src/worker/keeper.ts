// The lease thread's work: it confirms claimed runs, renews their leases and reports their results, in batches.
// While runs are waiting, the call that reports results also claims runs for their slots.
//
// A heartbeat must never wait for a completion. Heartbeats continue until a run's result is reported or the cluster
// says that the lease is lost, even for a handler that was told to stop. A handler is abandoned only after its lease.
import { randomUUID } from 'node:crypto';

import { describe, type CampanileError } from '../errors.js';
import type { ClaimRequest } from '../generated/inputs.js';
import type { Operations } from '../generated/operations.js';
import type { BeatenRun, BeatRun, CompletedRun, CompleteRun } from '../generated/types.js';
import { parseDuration, pause } from '../time.js';
import { Lease } from './lease.js';
import type { LogSender } from './log-sender.js';
import {
  now,
  RELEASE_UNHANDLED,
  type FromThread,
  type Hold,
  type Refilled,
  type Result,
  type ThreadData,
  type ToThread,
} from './messages.js';
import { rotation } from './rotation.js';
import { FieldSupport, INVALID, isRejectedBody } from './support.js';
import { Watchdog } from './watchdog.js';

const RETRY_DELAY_MS = 250;
const MIN_BEAT_TIMEOUT_MS = 500;
/** How long a result waits for those of the handlers that are about to start. */
const GATHER_MS = 5;
const MAX_COMPLETIONS = 1000;
/** The most bytes of checkpoints, outputs and errors in one call. The rest of the body limit is for other fields. */
const MAX_ATTACHED_BYTES = 512 << 10;
/** How long after its lease a result is still resent, except in a drain. A new leader renews expired leases. */
const LATE_RESULT_MS = 60_000;

/** A result with this status is sent again: a permission may take effect in a moment. */
const FORBIDDEN = 403;

export class LeaseKeeper {
  readonly #client: Operations;
  readonly #logs: LogSender;
  readonly #worker: string;
  readonly #leaseMs: number;
  readonly #hungAfterMs: number;
  readonly #isStarting: Int32Array;
  readonly #post: (message: FromThread) => void;
  readonly #watchdog: Watchdog;
  readonly #newFields = new FieldSupport();
  readonly #completionsField = new FieldSupport();
  readonly #unreadableField = new FieldSupport();
  readonly #nextQueues: () => string[];
  #refill: ClaimRequest | undefined;
  /** The attempts that are confirmed or being returned, by key. */
  readonly #leases = new Map<number, Lease>();
  #isDraining = false;
  #isBeating = false;
  #isCompleting = false;
  #isBeatRequested = false;
  #beatNotBefore = 0;
  #completionBatch = MAX_COMPLETIONS;
  #timer: NodeJS.Timeout | undefined;
  #isScheduled = false;

  constructor(
    client: Operations,
    logs: LogSender,
    { worker, queues, weights, leaseMs, hungAfterMs, isStarting }: ThreadData,
    post: (message: FromThread) => void,
  ) {
    this.#client = client;
    this.#logs = logs;
    logs.onRelease = () => this.#schedule();
    this.#worker = worker;
    this.#nextQueues = rotation(queues, weights);
    this.#leaseMs = leaseMs;
    this.#hungAfterMs = hungAfterMs;
    this.#isStarting = isStarting;
    this.#post = post;
    this.#watchdog = new Watchdog(hungAfterMs, () => this.#leases.size > 0);
  }

  receive(message: Exclude<ToThread, { type: 'token' }>): void {
    if (message.type === 'lines') return this.#logs.add(message);
    if (message.type === 'flush') return this.#logs.flush();
    if (message.type === 'finish') this.#logs.end(message.key);
    // The results of short handlers then share one call, and do not wake this thread one by one.
    if (message.type === 'finish' && !this.#isScheduled) Atomics.wait(this.#isStarting, 0, 1, GATHER_MS);
    const lease = 'key' in message ? this.#leases.get(message.key) : undefined;
    if (message.type === 'hold') this.#hold(message);
    else if (message.type === 'abandoned') this.#watchdog.stop();
    else if (message.type === 'beat') this.#isBeatRequested = true;
    else if (message.type === 'drain') this.#isDraining = true;
    else if (message.type === 'progress' && lease) lease.progress = message.progress;
    else if (message.type === 'checkpoint' && lease) lease.checkpoint = message;
    else if (message.type === 'finish' && lease) lease.result = message.result;
    this.#schedule();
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
    const ended: Lease[] = [];
    let beatAt = Infinity;
    let wakeAt = Infinity;
    for (const lease of this.#leases.values()) {
      if (lease.isReturned) continue;
      const abandonAt = this.#abandonAt(lease);
      if (time >= abandonAt) {
        this.#abandon(lease);
        continue;
      }
      wakeAt = Math.min(wakeAt, abandonAt);
      if (lease.isLost) {
        this.#settleCheckpoint(lease, lease.checkpoint, 'the worker no longer holds the run');
        // A call in flight may be claiming a run for this slot.
        if (lease.result && !this.#isCompleting) ended.push(lease);
        continue;
      }
      if (time < lease.expiresAt) wakeAt = Math.min(wakeAt, lease.expiresAt);
      else if (!lease.result) this.#stop(lease, 'the lease has expired: no node has acknowledged a heartbeat');
      beatAt = Math.min(beatAt, lease.checkpoint || this.#isBeatRequested ? time : lease.beatAt);
    }
    this.#free(ended);
    beatAt = Math.max(beatAt, this.#beatNotBefore);
    if (!this.#isBeating && beatAt <= time) void this.#beat();
    if (!this.#isBeating) wakeAt = Math.min(wakeAt, beatAt);
    if (!this.#isCompleting) void this.#complete();
    clearTimeout(this.#timer);
    if (wakeAt < Infinity) this.#timer = setTimeout(() => this.#schedule(), wakeAt - time);
  }

  /** A lease that has only expired on this side may still be renewed, but a drain does not wait for that. */
  #abandonAt({ result, lostAt, expiresAt }: Lease): number {
    return result ? Infinity : (lostAt ?? (this.#isDraining ? expiresAt : Infinity)) + this.#hungAfterMs;
  }

  #abandon({ key, held }: Lease): void {
    this.#leases.delete(key);
    this.#post({ type: 'abandon', key });
    this.#watchdog.start(held.run);
  }

  #free(leases: Lease[]): void {
    const keys = this.#forget(leases);
    if (keys.length > 0) this.#post({ type: 'free', keys });
  }

  /** Returns the keys of those that were still held. */
  #forget(leases: Lease[]): number[] {
    return leases.map(({ key }) => key).filter((key) => this.#leases.delete(key));
  }

  #stop(lease: Lease, reason: string): void {
    if (lease.isStopped) return;
    lease.stop(now());
    this.#post({ type: 'stop', key: lease.key, reason });
  }

  #report(message: string): void {
    this.#post({ type: 'error', message });
  }

  #hold(hold: Hold): void {
    this.#refill = hold.refill;
    const leases = hold.runs.map((_, index) => new Lease(hold, index));
    for (const lease of leases.filter(({ isReturned }) => isReturned)) {
      lease.renew(now(), hold.beatWithinMs);
      this.#leases.set(lease.key, lease);
    }
    const starting = leases.filter(({ isReturned }) => !isReturned);
    if (starting.length > 0) void this.#confirm(starting, hold.beatWithinMs);
  }

  /** Sends the first heartbeat of claimed runs. Only the runs that it confirms may start. */
  async #confirm(leases: Lease[], beatWithinMs: number): Promise<void> {
    const request = { worker: this.#worker, runs: leases.map(({ held }) => held) };
    const giveUpAt = now() + Math.max(this.#leaseMs, beatWithinMs);
    // Leaves time for three unresponsive nodes before the cluster takes the runs back.
    const timeout = Math.max(beatWithinMs / 3, MIN_BEAT_TIMEOUT_MS) / 1000;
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
    const keys = { start: [] as number[], free: [] as number[] };
    for (const [index, lease] of leases.entries()) {
      const item = items?.[index];
      const duration = item?.state === 'ok' && item.expires_in;
      keys[duration ? 'start' : 'free'].push(lease.key);
      if (!duration) continue;
      lease.renew(sentAt, parseDuration(duration));
      this.#leases.set(lease.key, lease);
    }
    if (keys.start.length > 0) this.#post({ type: 'start', keys: keys.start });
    if (keys.free.length > 0) this.#post({ type: 'free', keys: keys.free });
    this.#schedule();
  }

  /** Renews all leases in one call, which also carries progress and checkpoints. */
  async #beat(): Promise<void> {
    this.#isBeating = true;
    this.#isBeatRequested = false;
    const leases = [...this.#leases.values()].filter(({ isLost, isReturned }) => !isLost && !isReturned);
    let budget = MAX_ATTACHED_BYTES;
    const checkpoints = leases.map(({ checkpoint }) =>
      checkpoint && (budget -= Buffer.byteLength(checkpoint.json)) >= 0 ? checkpoint : undefined,
    );
    const runs = leases.map(({ held, progress }, index): BeatRun => {
      const json = checkpoints[index]?.json;
      return { ...held, progress, checkpoint: json && JSON.parse(json) };
    });
    // Leaves time for three unresponsive nodes in the remaining two thirds of the shortest lease.
    const timeoutMs = Math.max(Math.min(...leases.map(({ durationMs }) => durationMs)) / 6, MIN_BEAT_TIMEOUT_MS);
    const sentAt = now();
    try {
      const response = await this.#client.beat({ worker: this.#worker, runs }, { timeout: timeoutMs / 1000 });
      leases.forEach((lease, index) => this.#onBeat(lease, response.runs[index], sentAt, checkpoints[index]));
    } catch (error) {
      this.#beatNotBefore = now() + RETRY_DELAY_MS;
      this.#report(`a heartbeat failed: ${describe(error)}`);
      // Losing a checkpoint is better than losing the leases, or than waiting for it without a lease.
      for (const [index, lease] of leases.entries()) {
        if (isRejectedBody(error)) this.#settleCheckpoint(lease, checkpoints[index], describe(error));
        else if (this.#isOverdue(lease)) this.#settleCheckpoint(lease, lease.checkpoint, 'the lease has expired');
      }
    }
    this.#isBeating = false;
    this.#schedule();
  }

  #onBeat(lease: Lease, item: BeatenRun | undefined, sentAt: number, checkpoint: Lease['checkpoint']): void {
    const reason = item?.reason ?? 'no reason was given';
    // This comes first, because the short lease of a grace period would look like a timeout.
    if (item?.state === 'cancel') this.#stop(lease, `the run was cancelled: ${reason}`);
    if (item?.state === 'lost' || (item?.state === 'cancel' && !item.expires_in)) {
      lease.lostAt ??= now();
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

  /** Returns whether to stop resending the checkpoint or the result of this attempt. */
  #isOverdue({ expiresAt, result }: Lease): boolean {
    return now() >= expiresAt + (result && !this.#isDraining ? LATE_RESULT_MS : 0);
  }

  /** Reports the results that are ready, in one call. */
  async #complete(): Promise<void> {
    const leases: Lease[] = [];
    const runs: CompleteRun[] = [];
    let budget = MAX_ATTACHED_BYTES;
    for (const lease of this.#leases.values()) {
      if (!this.#newFields.isLikely) lease.result &&= withoutNewFields(lease.result);
      if (isUnreadable(lease) && !this.#unreadableField.isLikely)
        lease.result = { ...lease.result, unreadable: undefined } as Result;
      const { result } = lease;
      // A pending checkpoint goes first, because the cluster rejects it after the completion.
      if (!result || (lease.checkpoint && result.result !== 'succeed') || this.#logs.holdsBack(lease.key)) continue;
      if (leases.length === this.#completionBatch || (budget -= attachedBytes(result)) < 0) break;
      leases.push(lease);
      const output = 'output' in result && result.output ? JSON.parse(result.output) : undefined;
      runs.push({ run: lease.held.run, token: lease.held.token, ...result, output });
    }
    if (leases.length === 0) return;
    this.#isCompleting = true;
    const unreported = await this.#sendCompletions(leases, runs);
    if (unreported.length > 0) {
      const overdue = unreported.filter((lease) => this.#isOverdue(lease));
      overdue.forEach(({ held }) => this.#report(`the result of run ${held.run} was not reported in time`));
      this.#free(overdue);
      await pause(RETRY_DELAY_MS);
    }
    this.#isCompleting = false;
    this.#schedule();
  }

  /** Returns the attempts whose results must be sent again after a pause. */
  async #sendCompletions(leases: Lease[], runs: CompleteRun[]): Promise<Lease[]> {
    const timeout = Math.max(this.#leaseMs / 3000, 5);
    try {
      const refilled = await this.#completeAndClaim(leases, runs, timeout);
      const items =
        refilled?.claimed.completions ??
        (await this.#client.complete({ worker: this.#worker, runs }, { timeout })).runs;
      this.#completionBatch = MAX_COMPLETIONS;
      const ended = leases.filter((lease, index) => this.#onCompleted(lease, items[index]));
      if (refilled) this.#post({ type: 'refilled', keys: this.#forget(ended), ...refilled });
      else this.#free(ended);
      return leases.filter((_, index) => items[index]?.status === FORBIDDEN);
    } catch (error) {
      if (this.#dropsField(leases, (error as CampanileError).code)) return [];
      this.#report(`a completion failed: ${describe(error)}`);
      if (!isRejectedBody(error)) return leases;
      this.#isolateRejected(leases, describe(error));
      return [];
    }
  }

  /** Returns nothing if the results must go in a call of their own. A claim's error must not hold them back. */
  async #completeAndClaim(leases: Lease[], completions: CompleteRun[], timeout: number): Promise<Refilled | undefined> {
    if (!this.#refill || this.#isDraining || !this.#completionsField.isLikely) return undefined;
    if (leases.some(({ isRefilled }) => isRefilled)) return undefined;
    for (const lease of leases) lease.isRefilled = true;
    const request = { ...this.#refill, queues: this.#nextQueues(), max: leases.length };
    try {
      const claimed = await this.#client.claim({ ...request, claim_id: randomUUID(), completions }, { timeout });
      if (claimed.runs.length === 0) this.#refill = undefined;
      return { request, claimed };
    } catch (error) {
      // The cluster takes back any runs of this claim, because no heartbeat confirms them.
      this.#refill = undefined;
      if (!leases.some(isUnreadable)) this.#completionsField.isRejectedBy((error as CampanileError).code);
      return undefined;
    }
  }

  /** Takes the error code of these results. Returns whether to send them again without their newest field. */
  #dropsField(leases: Lease[], code: string): boolean {
    if (leases.some(isUnreadable)) return this.#unreadableField.isRejectedBy(code);
    return leases.some(hasNewFields) && this.#newFields.isRejectedBy(code);
  }

  /** Returns whether the attempt has ended. Otherwise its result is sent again. */
  #onCompleted(lease: Lease, item: CompletedRun | undefined): boolean {
    const { status = 0, code, detail } = item ?? {};
    if (code && this.#dropsField([lease], code)) return false;
    // A rejected release is no error: the worker no longer holds the run either way.
    const isRelease = ['release', 'decline'].includes(lease.result?.result ?? '');
    if (detail && !isRelease) this.#report(`the result of run ${lease.held.run} was rejected: ${detail}`);
    return status !== FORBIDDEN && !(INVALID.includes(status) && replaceRejected(lease, detail ?? `status ${status}`));
  }

  /** Halves a rejected batch until the cause is alone, and then replaces that result or forgets it. */
  #isolateRejected(leases: Lease[], reason: string): void {
    this.#completionBatch = Math.floor(leases.length / 2) || MAX_COMPLETIONS;
    const [lease] = leases;
    if (lease && leases.length === 1 && !replaceRejected(lease, reason)) this.#free(leases);
  }
}

/** Returns a result as a cluster below feature level 17 accepts it. It is the same object if that needs no change. */
function withoutNewFields(result: Result): Result {
  if (result.result === 'fail' && (result.stack || result.output_tail)) {
    return { ...result, stack: undefined, output_tail: undefined };
  }
  return result.result === 'decline' && result.unhandled ? RELEASE_UNHANDLED : result;
}

function isUnreadable({ result }: Lease): boolean {
  return result?.result === 'fail' && result.unreadable === true;
}

function hasNewFields({ result }: Lease): boolean {
  return result !== undefined && withoutNewFields(result) !== result;
}

/**
 * Replaces a result whose contents were rejected, and returns false if nothing can replace it. A failure loses its
 * stack trace and its log's tail. A success becomes a failure, without a retry because that would repeat the work.
 */
function replaceRejected(lease: Lease, reason: string): boolean {
  const { result } = lease;
  if (result?.result === 'succeed') {
    lease.result = { result: 'fail', error: `the cluster rejected the output: ${reason}`, retry: 'never' };
  } else {
    lease.result &&= withoutNewFields(lease.result);
  }
  return lease.result !== result;
}

function attachedBytes(result: Result): number {
  if (result.result === 'fail')
    return Buffer.byteLength(JSON.stringify([result.error, result.stack, result.output_tail]));
  return result.result === 'succeed' ? Buffer.byteLength(result.output ?? '') : 0;
}
