// Submits any number of jobs in chunks. Every job has an idempotency key, so that none is stored twice.
import { BatchError, CampanileError, describe, errorOf } from '../errors.js';
import type { TriggerRequest } from '../generated/inputs.js';
import type { JobLine, Triggered } from '../generated/types.js';
import { failureKind } from '../http/response.js';
import { formatTimes } from '../http/times.js';
import { byteLength, toJson } from '../json.js';
import { pause } from '../time.js';

/** Well below the API's limits, so that a chunk fits in the time that one node gets. */
const CHUNK_JOBS = 5000;
const CHUNK_BYTES = 4 << 20;
/** The pauses before the jobs that a node could not take just then are sent again. */
const BACK_OFFS_MS = [100, 200, 400, 800, 1600, 3200];

type Line = { index: number; json: string };

export class Batch {
  readonly #key: string;
  readonly #send: (jobs: TriggerRequest[]) => Promise<JobLine[]>;
  readonly #signal: AbortSignal | undefined;
  readonly #results: (Triggered | CampanileError)[] = [];

  /** A job without a key gets one from `key` and its position. */
  constructor(key: string, send: (jobs: TriggerRequest[]) => Promise<JobLine[]>, signal: AbortSignal | undefined) {
    this.#key = key;
    this.#send = send;
    this.#signal = signal;
  }

  async submit(jobs: Iterable<TriggerRequest>): Promise<Triggered[]> {
    const lines = await this.#encode(jobs);
    try {
      for (const chunk of chunksOf(lines)) await this.#sendChunk(chunk, 0);
    } catch (error) {
      if (!(error instanceof CampanileError)) throw error;
      for (const { index } of lines) this.#results[index] ??= error;
    }
    const errors = this.#results.filter((result) => result instanceof CampanileError);
    if (errors[0]) throw new BatchError(this.#results, errors.length, errors[0], this.#key);
    return this.#results as Triggered[];
  }

  /** Throws for an invalid job before any is sent. */
  async #encode(jobs: Iterable<TriggerRequest>): Promise<Line[]> {
    if (typeof jobs !== 'object' || !(Symbol.iterator in Object(jobs))) throw new TypeError('jobs must be a list');
    // The hash leaves room for the position in a key of any length.
    const hash = await crypto.subtle.digest('SHA-256', new TextEncoder().encode(this.#key));
    const prefix = Array.from(new Uint8Array(hash, 0, 16), (byte) => byte.toString(16).padStart(2, '0')).join('');
    return Array.from(jobs, (job, index) => {
      try {
        if (typeof job !== 'object' || Array.isArray(job))
          throw new TypeError('it is not an object such as { payload }');
        const keyed = { ...job, key: job.key ?? `${prefix}-${index}` };
        return { index, json: toJson(formatTimes('job', keyed, 'TriggerRequest')) };
      } catch (cause) {
        throw new TypeError(`the job at index ${index} is invalid: ${describe(cause)}`, { cause });
      }
    });
  }

  async #sendChunk(lines: Line[], retries: number): Promise<void> {
    let answers: JobLine[];
    try {
      answers = await this.#send(lines.map(({ json }) => JSON.parse(json)));
    } catch (error) {
      if (!(error instanceof CampanileError)) throw error;
      // One large job, or a proxy's limit, must not fail the other jobs.
      if (error.status === 413 && lines.length > 1) {
        const half = Math.floor(lines.length / 2);
        await this.#sendChunk(lines.slice(0, half), retries);
        return this.#sendChunk(lines.slice(half), retries);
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
    const delay = BACK_OFFS_MS[retries];
    if (again.length === 0 || delay === undefined) return;
    await pause(delay, this.#signal);
    return this.#sendChunk(again, retries + 1);
  }

  /** A job that may have been stored keeps that error: a later refusal does not show that it was not. */
  #fail(index: number, error: CampanileError): void {
    const earlier = this.#results[index];
    if (!(earlier instanceof CampanileError && failureKind(earlier.code) === 'unknown')) this.#results[index] = error;
  }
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
