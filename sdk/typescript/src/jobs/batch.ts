// Submits any number of jobs in chunks. Every job has an idempotency key, so that none is stored twice.
import { keyText } from '../checks.js';
import { BatchError, CampanileError, describe, errorOf } from '../errors.js';
import type { TriggerRequest } from '../generated/inputs.js';
import type { JobLine, Triggered } from '../generated/types.js';
import { DEFAULT_BACK_OFFS } from '../http/call.js';
import { formatTimes } from '../http/format-times.js';
import { failureKind } from '../http/response.js';
import { backOffMs } from '../http/sender.js';
import { byteLength, toJson } from '../json.js';
import { randomKey } from '../keys.js';
import { pause } from '../time.js';
import { warnOfNoRun, willNotRun } from './standing.js';

/** Well below the API's limits, so that a chunk fits in the time that one node gets. */
const CHUNK_JOBS = 5000;
const CHUNK_BYTES = 4 << 20;

type Line = { index: number; json: string; hasOwnKey: boolean; content?: string; contentKey?: string };

/** The JSON from which a job's content key is made, where that is not the job as it is sent. */
const contents = new WeakMap<TriggerRequest, string>();

/** Makes `content`, as it is now, identify the job in a repeated call. */
export function setContent(job: TriggerRequest, content: TriggerRequest): void {
  contents.set(job, encodeJob(content));
}

function encodeJob(job: TriggerRequest): string {
  return toJson(formatTimes('job', job, 'TriggerRequest'));
}

export class Batch {
  readonly #task: string;
  readonly #key: string;
  readonly #send: (jobs: TriggerRequest[]) => Promise<JobLine[]>;
  readonly #signal: AbortSignal | undefined;
  readonly #results: (Triggered | CampanileError)[] = [];
  readonly #timeout: number | undefined;
  /** Only a key that the caller chose can come again with a changed list. */
  readonly #usesContentKeys: boolean;

  /** A job without a key gets one from `key` and its position. `timeout` is the user's, in seconds. */
  constructor(
    task: string,
    key: string | undefined,
    send: (jobs: TriggerRequest[]) => Promise<JobLine[]>,
    signal: AbortSignal | undefined,
    timeout: number | undefined,
  ) {
    this.#task = task;
    this.#key = key ?? randomKey();
    this.#usesContentKeys = key !== undefined;
    this.#timeout = timeout;
    this.#send = send;
    this.#signal = signal;
  }

  async submit(jobs: Iterable<TriggerRequest>): Promise<Triggered[]> {
    const lines = await this.#encode(jobs);
    try {
      for (const chunk of chunksOf(lines)) await this.#sendChunk(chunk, 0, performance.now());
    } catch (error) {
      if (!(error instanceof CampanileError)) throw error;
      for (const { index } of lines) this.#results[index] ??= error;
    }
    warnOfNoRun(this.#task, this.#withoutRun(lines));
    const errors = this.#results.filter((result) => result instanceof CampanileError);
    if (errors[0]) throw new BatchError(this.#results, errors.length, errors[0], this.#key);
    return this.#results as Triggered[];
  }

  #withoutRun(lines: Line[]): Triggered[] {
    return lines.flatMap(({ index, hasOwnKey }) => {
      const result = this.#results[index] as Triggered | CampanileError;
      if (result instanceof CampanileError) return [];
      return willNotRun(result, hasOwnKey || this.#usesContentKeys) ? [result] : [];
    });
  }

  /** Throws for an invalid job before any is sent. */
  async #encode(jobs: Iterable<TriggerRequest>): Promise<Line[]> {
    if (typeof jobs !== 'object' || !(Symbol.iterator in Object(jobs))) throw new TypeError('jobs must be a list');
    // The hash leaves room for the position in a key of any length.
    const prefix = await shortHash(this.#key);
    const lines: Line[] = Array.from(jobs, (job, index) => {
      try {
        if (typeof job !== 'object' || Array.isArray(job))
          throw new TypeError('it is not an object such as { payload }');
        const key = keyText(job.key);
        const keyed = { ...job, key: key ?? `${prefix}-${index}` };
        return { index, json: encodeJob(keyed), hasOwnKey: key !== undefined, content: contents.get(job) };
      } catch (cause) {
        throw new TypeError(`the job at index ${index} is invalid: ${describe(cause)}`, { cause });
      }
    });
    if (this.#usesContentKeys)
      await addContentKeys(
        lines.filter(({ hasOwnKey }) => !hasOwnKey),
        prefix,
      );
    return lines;
  }

  async #sendChunk(lines: Line[], retries: number, startedAt: number): Promise<void> {
    let answers: JobLine[];
    try {
      answers = await this.#send(
        lines.map(({ json, contentKey }) => ({ ...JSON.parse(json), content_key: contentKey })),
      );
    } catch (error) {
      if (!(error instanceof CampanileError)) throw error;
      // One large job, or a proxy's limit, must not fail the other jobs.
      if (error.status === 413 && lines.length > 1) {
        const half = Math.floor(lines.length / 2);
        await this.#sendChunk(lines.slice(0, half), retries, startedAt);
        return this.#sendChunk(lines.slice(half), retries, startedAt);
      }
      for (const { index } of lines) this.#fail(index, error);
      if (error.status === 413) return;
      throw error;
    }
    const again: Line[] = [];
    for (const [position, line] of lines.entries()) {
      const answer = answers[position] as JobLine;
      if ('job' in answer) this.#results[line.index] = answer.job;
      else this.#fail(line.index, errorOf(answer.error));
      if ('error' in answer && failureKind(answer.error.code) !== 'permanent') again.push(line);
    }
    const delay = backOffMs(retries);
    const hasTime = performance.now() + delay < startedAt + (this.#timeout ?? 0) * 1000;
    if (again.length === 0 || (retries >= DEFAULT_BACK_OFFS && !hasTime)) return;
    await pause(delay, this.#signal);
    return this.#sendChunk(again, retries + 1, startedAt);
  }

  /** A job that may have been stored keeps that error: a later refusal does not show that it was not. */
  #fail(index: number, error: CampanileError): void {
    const earlier = this.#results[index];
    if (!earlier || (earlier instanceof CampanileError && failureKind(earlier.code) !== 'unknown'))
      this.#results[index] = error;
  }
}

/** Returns the first 32 hexadecimal digits of SHA-256. Web Crypto takes a trip to another thread for each hash. */
export async function shortHash(text: string): Promise<string> {
  const native = globalThis.process?.getBuiltinModule?.('node:crypto');
  if (native) return native.createHash('sha256').update(text).digest('hex').slice(0, 32);
  const hash = await crypto.subtle.digest('SHA-256', new TextEncoder().encode(text));
  return Array.from(new Uint8Array(hash, 0, 16), (byte) => byte.toString(16).padStart(2, '0')).join('');
}

/** By its content key, the cluster knows a job that has another position in a repeated call. */
async function addContentKeys(lines: Line[], prefix: string): Promise<void> {
  const counts = new Map<string, number>();
  for (const line of lines) {
    const job = JSON.parse(line.content ?? line.json) as TriggerRequest;
    delete job.key;
    const hash = await shortHash(sortedJson(job));
    const count = counts.get(hash) ?? 0;
    counts.set(hash, count + 1);
    line.contentKey = `${prefix}-${hash}-${count}`;
  }
}

function sortedJson(value: unknown): string {
  if (typeof value !== 'object' || value === null) return JSON.stringify(value);
  if (Array.isArray(value)) return `[${value.map(sortedJson).join()}]`;
  const keys = Object.keys(value).sort();
  return `{${keys.map((key) => `${JSON.stringify(key)}:${sortedJson(Reflect.get(value, key))}`).join()}}`;
}

function* chunksOf(lines: Line[]): Generator<Line[]> {
  let chunk: Line[] = [];
  let bytes = 0;
  for (const line of lines) {
    const size = byteLength(line.json) + 1;
    if (chunk.length === CHUNK_JOBS || (chunk.length > 0 && bytes + size > CHUNK_BYTES)) {
      yield chunk;
      chunk = [];
      bytes = 0;
    }
    chunk.push(line);
    bytes += size;
  }
  if (chunk.length > 0) yield chunk;
}
