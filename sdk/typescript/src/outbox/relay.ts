// Sends the committed rows of an app's outbox to the cluster. Each of its workers runs one, and a lock lets one work.
//
// A row must never be deleted before the cluster has accepted it, or be sent before an earlier row of its ordered key
// is accepted. Transactions commit out of order, so each round reads the table from its start.
import type { Client } from '../client.js';
import { describe, errorOf, hasCode, OutboxError } from '../errors.js';
import type { TriggerRequest } from '../generated/inputs.js';
import { failureKind } from '../http/response.js';
import { EncodedLine } from '../json.js';
import { pause } from '../time.js';
import { isRejectedBody } from '../worker/resending.js';
import { BEGIN, DELETE, FROZEN_MS, GIVE_UP, LOCK, REFUSE, SELECT_DUE } from './table.js';
import type { Connection, OutboxPool, Row } from './table.js';

const POLL_MS = 200;
const RETRY_DELAY_MS = 1000;
/** Seconds. The relay must be back before the database takes it for frozen. */
const REQUEST_TIMEOUT = 10;
/** A node admits a batch of this size like a single request, whatever tasks it names. */
const MAX_JOBS = 128;
/** It outlasts any outage of the relays that leaves a row accepted, but not deleted. */
const KEY_TTL = '7d';
const TRACEPARENT = /^[\da-f-]+$/;
const KEY_IS_TAKEN =
  "idempotency_mismatch: the row's idempotency key belongs to another job, which stands. The row will not be sent again";

/** What has become of the rows of one request. After a `failure`, the other rows are sent again. */
interface Sent {
  accepted: Row[];
  refused: { row: Row; error: string }[];
  /** Once their key has expired, the cluster would accept them, and run a second job. */
  givenUp: Row[];
  failure?: unknown;
}

export class Relay {
  readonly #pool: OutboxPool;
  readonly #client: Client;
  readonly #app: string;
  readonly #signal: AbortSignal;
  readonly #report: (error: Error) => void;

  /** It runs until `signal` aborts. */
  constructor(pool: OutboxPool, client: Client, app: string, signal: AbortSignal, report: (error: Error) => void) {
    this.#pool = pool;
    this.#client = client;
    this.#app = app;
    this.#signal = signal;
    this.#report = report;
  }

  /** Never rejects. */
  async run(): Promise<void> {
    // Without a listener, the loss of an idle connection would end the process.
    this.#pool.on('error', this.#onError);
    while (!this.#signal.aborted) {
      try {
        if (!(await this.#round())) await pause(POLL_MS, this.#signal);
      } catch (error) {
        this.#onError(error);
        await pause(RETRY_DELAY_MS, this.#signal);
      }
    }
    this.#pool.off('error', this.#onError);
  }

  readonly #onError = (cause: unknown): void => {
    if (this.#signal.aborted) return;
    const message = `the outbox is not relayed for now: ${describe(cause)}`;
    const isDenied = hasCode(cause, 'forbidden', 'unauthenticated');
    this.#report(
      isDenied ? new OutboxError(`${message} (the worker's token needs the permission run)`) : new Error(message),
    );
  };

  /** Returns whether it has found rows. */
  async #round(): Promise<boolean> {
    const connection = await this.#connect();
    if (!connection) return false;
    connection.on('error', this.#onError);
    let rows: Row[] = [];
    let failure: unknown;
    try {
      await query(connection, BEGIN);
      const hasLock = (await query(connection, LOCK, [this.#app])).length > 0;
      if (hasLock) rows = (await query(connection, SELECT_DUE, [this.#app])) as Row[];
      failure = await this.#relay(connection, rows);
      await query(connection, 'COMMIT');
    } catch (error) {
      // Closing the connection ends its transaction and its lock, in whatever state they are.
      connection.release(true);
      throw error;
    }
    connection.off('error', this.#onError);
    connection.release();
    if (failure) throw failure;
    return rows.length > 0;
  }

  /** Returns nothing if the worker stops first. A full pool may never give a connection. */
  #connect(): Promise<Connection | undefined> {
    const signal = this.#signal;
    return new Promise((resolve, reject) => {
      const stop = (): void => resolve(undefined);
      signal.addEventListener('abort', stop);
      this.#pool
        .connect()
        .then((connection) => (signal.aborted ? connection.release() : resolve(connection)), reject)
        .finally(() => signal.removeEventListener('abort', stop));
    });
  }

  /** Returns the failure that has ended the round early, if any. */
  async #relay(connection: Connection, rows: Row[]): Promise<unknown> {
    let waiting = rows;
    let mostJobs = MAX_JOBS;
    while (waiting.length > 0) {
      const batch = nextBatch(waiting, mostJobs);
      const { accepted, refused, givenUp, failure } = await this.#send(batch);
      // This also shows the database that the relay is not frozen.
      await query(connection, DELETE, [accepted.map(({ id }) => id)]);
      await this.#refuse(connection, refused);
      await this.#giveUp(connection, givenUp);
      // One row, or a proxy's limit, must not hold back the others.
      if (isRejectedBody(failure) && batch.length > 1) mostJobs = Math.ceil(batch.length / 2);
      else if (failure) return failure;
      const done = new Set([...accepted, ...givenUp, ...refused.map(({ row }) => row)]);
      const blocked = new Set(refused.flatMap(({ row }) => row.ordered_key ?? []));
      waiting = waiting.filter((row) => !done.has(row) && !blocked.has(row.ordered_key as string));
    }
    return undefined;
  }

  async #send(batch: Row[]): Promise<Sent> {
    const sent: Sent = { accepted: [], refused: [], givenUp: [] };
    const [first] = batch as [Row];
    const traceparent = TRACEPARENT.exec(first.traceparent ?? '')?.[0];
    try {
      const lines = await this.#client.triggerBatch('-', batch.map(lineOf) as TriggerRequest[], {
        idempotencyTtl: KEY_TTL,
        headers: { 'campanile-app': this.#app, traceparent },
        timeout: REQUEST_TIMEOUT,
        signal: this.#signal,
      });
      for (const [index, line] of lines.entries()) {
        const row = batch[index] as Row;
        if ('job' in line) sent.accepted.push(row);
        else if (line.error.code === 'idempotency_mismatch') sent.givenUp.push(row);
        else if (failureKind(line.error.code) !== 'permanent') sent.failure = errorOf(line.error);
        else sent.refused.push({ row, error: errorOf(line.error).message });
      }
    } catch (error) {
      if (batch.length === 1 && isRejectedBody(error)) sent.refused.push({ row: first, error: describe(error) });
      else sent.failure = error;
    }
    return sent;
  }

  async #refuse(connection: Connection, refused: Sent['refused']): Promise<void> {
    if (!refused[0]) return;
    await query(connection, REFUSE, [refused.map(({ row }) => row.id), refused.map(({ error }) => error)]);
    const { row, error } = refused[0];
    const others = refused.length > 1 ? ` and ${refused.length - 1} more` : '';
    this.#report(new Error(`the cluster refused row ${row.id}${others} of campanile_outbox, for a minute: ${error}`));
  }

  async #giveUp(connection: Connection, rows: Row[]): Promise<void> {
    if (rows.length === 0) return;
    await query(connection, GIVE_UP, [rows.map(({ id }) => id), KEY_IS_TAKEN]);
    for (const { id } of rows) {
      this.#report(new OutboxError(`the cluster refused row ${id} of campanile_outbox: ${KEY_IS_TAKEN}`));
    }
  }
}

async function query(connection: Connection, text: string, values?: unknown[]): Promise<unknown[]> {
  return (await connection.query({ text, values, query_timeout: FROZEN_MS })).rows;
}

/** Returns the first rows that can share a request: those of one trace, with at most one row of each ordered key. */
function nextBatch(rows: Row[], mostJobs: number): Row[] {
  const batch: Row[] = [];
  const keys = new Set<string | null>();
  for (const row of rows) {
    if (batch.length === mostJobs || row.traceparent !== rows[0]?.traceparent) break;
    if (row.ordered_key === null || !keys.has(row.ordered_key)) batch.push(row);
    keys.add(row.ordered_key);
  }
  return batch;
}

/** The job's text is not encoded again: another SDK may have written an integer that is too large for a double. */
function lineOf({ job, job_key: key }: Row): EncodedLine {
  const text = job.trim().replaceAll('\n', ' ');
  return new EncodedLine(needsKey(text) ? `{"key":${JSON.stringify(key)},${text.slice(1)}` : text || '{}');
}

/** Text that is no job goes as it is, and the cluster refuses it. */
function needsKey(text: string): boolean {
  try {
    return !('key' in JSON.parse(text));
  } catch {
    return false;
  }
}
