// Lets concurrent triggers in a namespace share one batch request.
//
// This takes the place of one attempt of each call, which keeps its own key, timeout and retries. A call that the batch
// route refuses is sent alone, so that its error is that of a single trigger.
import { errorOf } from '../errors.js';
import type { JobLine } from '../generated/types.js';
import { NDJSON_TYPE, type Call } from './call.js';
import { failureKind, type Outcome } from './response.js';
import { hasActiveSpan } from './trace.js';
import { Cancellation, NotSentError } from './transport.js';

export type Exchange = (call: Call, cancellation: Cancellation) => Promise<Outcome>;

/** The requests in flight for calls that are alike. Further calls wait, and share the next request. */
const MAX_REQUESTS = 4;
/** A request counts towards that limit only for this long, because it may never be answered. */
const MAX_WAIT_MS = 50;
/** Larger jobs go alone. */
const MAX_JOB_LENGTH = 64 << 10;
/** A node admits a batch of up to 128 jobs and 1 MiB like a single request. A character has up to three bytes. */
const MAX_JOBS = 128;
const MAX_BATCH_LENGTH = 256 << 10;
/** How long an endpoint gets no more batches of a kind that it has refused. */
const TRY_AGAIN_MS = 5 * 60_000;
/** The end of a trigger's path, after the name of its task. */
const ROUTE = '/trigger';

interface Member {
  call: Call;
  cancellation: Cancellation;
  /** Without an outcome, the call goes on alone. */
  resolve: (outcome: Outcome | undefined) => void;
  reject: (error: unknown) => void;
}

/** The calls that differ only in their tasks, bodies and keys. */
interface Group {
  key: string;
  endpoint: string;
  exchange: Exchange;
  waiting: Set<Member>;
  requests: number;
  isGathering: boolean;
}

export class TriggerSharing {
  readonly #groups = new Map<string, Group>();
  readonly #singleUntil = new Map<string, number>();
  readonly #unmixedUntil = new Map<string, number>();

  /** Makes one attempt of a call. `exchange` sends a request to `endpoint` with `token`. */
  async send(
    endpoint: string,
    token: string,
    call: Call,
    cancellation: Cancellation,
    exchange: Exchange,
  ): Promise<Outcome> {
    const isSmall = (call.body?.length ?? 0) <= MAX_JOB_LENGTH;
    if (!isSmall || hasActiveSpan() || performance.now() < (this.#singleUntil.get(endpoint) ?? 0)) {
      return exchange(call, cancellation);
    }
    const mayMix = performance.now() >= (this.#unmixedUntil.get(endpoint) ?? 0);
    let key = `${endpoint}${mayMix ? tasksPath(call) : call.target}\n${token}`;
    for (const name in call.headers) if (name !== 'idempotency-key') key += `\n${name}:${call.headers[name]}`;
    const group = this.#groups.get(key) ?? {
      key,
      endpoint,
      exchange,
      waiting: new Set(),
      requests: 0,
      isGathering: false,
    };
    this.#groups.set(key, group);
    const outcome = await new Promise<Outcome | undefined>((resolve, reject) => {
      const member = { call, cancellation, resolve, reject };
      cancellation.onCancel = (cause) => {
        group.waiting.delete(member);
        reject(new NotSentError('the call waited for earlier ones', { cause }));
      };
      group.waiting.add(member);
      void this.#serve(group);
    });
    return outcome ?? exchange(call, cancellation);
  }

  /** Sends the waiting calls, unless a request is about to take them or too many are in flight. */
  async #serve(group: Group): Promise<void> {
    if (group.waiting.size === 0 || group.isGathering || group.requests === MAX_REQUESTS) return;
    group.requests++;
    do {
      // The calls that were made together with the first one arrive meanwhile. No timer is involved.
      group.isGathering = true;
      await undefined;
      group.isGathering = false;
      const members = takeBatch(group.waiting);
      void this.#serve(group);
      let timer: NodeJS.Timeout | undefined;
      await new Promise((resolve) => {
        timer = setTimeout(resolve, MAX_WAIT_MS);
        void this.#sendMembers(group, members).then(resolve);
      });
      clearTimeout(timer);
    } while (group.waiting.size > 0 && !group.isGathering);
    if (--group.requests === 0) this.#groups.delete(group.key);
  }

  async #sendMembers(group: Group, members: Member[]): Promise<void> {
    const [first] = members;
    try {
      if (members.length > 1) await this.#sendBatch(group, members);
      else if (first) first.resolve(await group.exchange(first.call, first.cancellation));
    } catch (error) {
      for (const { reject } of members) reject(error);
    }
  }

  async #sendBatch({ endpoint, exchange }: Group, members: Member[]): Promise<void> {
    const cancellation = new Cancellation();
    let left = members.length;
    for (const member of members) {
      member.cancellation.onCancel = (reason) => {
        member.reject(reason);
        if (--left === 0) cancellation.cancel(reason);
      };
    }
    const calls = members.map(({ call }) => call);
    const isMixed = calls.some(({ target }) => target !== calls[0]?.target);
    const outcome = await exchange(batchOf(calls, isMixed), cancellation);
    if (outcome.kind === 'success') {
      const lines = outcome.value as JobLine[];
      return members.forEach(({ resolve }, index) => resolve(outcomeOf(lines[index] as JobLine)));
    }
    const { code, status = 0 } = outcome.error;
    if ([403, 404, 405].includes(status) && !code.endsWith('_not_found')) {
      (isMixed ? this.#unmixedUntil : this.#singleUntil).set(endpoint, performance.now() + TRY_AGAIN_MS);
    }
    // A node that is at its limit of batches still takes single triggers.
    const mayWorkAlone = (outcome.kind === 'permanent' && status !== 401) || code === 'overloaded';
    for (const { resolve } of members) resolve(mayWorkAlone ? undefined : outcome);
  }
}

function takeBatch(waiting: Set<Member>): Member[] {
  const members: Member[] = [];
  let length = 0;
  for (const member of waiting) {
    length += member.call.body?.length ?? 0;
    if (members.length === MAX_JOBS || length > MAX_BATCH_LENGTH) break;
    members.push(member);
    waiting.delete(member);
  }
  return members;
}

/** Returns a trigger's path up to the name of its task. */
function tasksPath({ target }: Call): string {
  return target.slice(0, target.lastIndexOf('/', target.length - ROUTE.length - 1) + 1);
}

/** In a mixed batch, each line names its task. */
function batchOf(calls: Call[], isMixed: boolean): Call {
  const first = calls[0] as Call;
  const headers: Call['headers'] = { ...first.headers, 'content-type': NDJSON_TYPE };
  delete headers['idempotency-key'];
  const path = tasksPath(first);
  const taskField = (target: string): string =>
    isMixed ? `,"task":${JSON.stringify(decodeURIComponent(target.slice(path.length, -ROUTE.length)))}` : '';
  const lineOf = ({ target, idempotencyKey, body = '{}' }: Call): string =>
    `{"key":${JSON.stringify(idempotencyKey)}${taskField(target)}${body === '{}' ? '' : ','}${body.slice(1)}\n`;
  return {
    ...first,
    operation: { ...first.operation, returns: NDJSON_TYPE, statuses: [200], fields: ['line', 'status'] },
    target: isMixed ? `${path}-${ROUTE}:batch` : `${first.target}:batch`,
    headers,
    body: calls.map(lineOf).join(''),
    lines: calls.length,
  };
}

function outcomeOf(line: JobLine): Outcome | undefined {
  if ('job' in line) return { kind: 'success', value: line.job };
  const kind = failureKind(line.error.code);
  return kind === 'permanent' ? undefined : { kind, error: errorOf(line.error) };
}
