// Writes jobs to the outbox, in the caller's transaction. It must never call the cluster.
//
// After the commit no caller is left to hear of a refusal, so this checks what the cluster would.
import { checkRange, keyText } from '../checks.js';
import type { JobOptions } from '../client.js';
import { describe } from '../errors.js';
import { shortHash } from '../jobs/batch.js';
import { byteLength, toJson, toStoredJson } from '../json.js';
import { formatInstant, toMilliseconds } from '../time.js';
import { INSERT, type Transaction } from './table.js';

const MAX_LABELS = 32;
const MAX_LABEL_BYTES = 128;
const MAX_KEY_BYTES = 128;
const MAX_DELAY_MS = 366 * 86_400_000;
const INSTANT = /^\d{4}-\d\d-\d\d[Tt ]\d\d:\d\d:\d\d(\.\d+)?([Zz]|[+-]\d\d:\d\d)$/;
const PLACEHOLDER = /{{\s*(?:task|payload((?:\.(?:"[^"]*"|[^\s."}]+))*))\s*}}/g;
const FIELD = /\.(?:"([^"]*)"|([^."]+))/g;

/** What the outbox needs to know of a task. */
export interface OutboxTask {
  app: string;
  name: string;
  /** The template of its ordered key. */
  orderedKey: string | undefined;
  /** The cluster gives it to a job that has none. */
  payload: unknown;
}

type Job = JobOptions & { payload: unknown; key?: string };

export function checkTransaction(tx: Transaction): void {
  if (typeof tx?.query !== 'function' || 'totalCount' in tx) {
    throw new TypeError('tx must be the client of pg that has begun the transaction, and not a pool');
  }
}

/** One statement writes all the rows, or none. */
export async function writeJobs(
  tx: Transaction,
  task: OutboxTask,
  jobs: readonly Job[],
  traceparent: string | undefined,
): Promise<void> {
  const keys = jobs.map(() => crypto.randomUUID());
  const lines: string[] = [];
  const orderedKeys: (string | null)[] = [];
  for (const [index, job] of jobs.entries()) {
    try {
      lines.push(await lineOf(task.name, job));
      orderedKeys.push(orderedKeyOf(task, job.payload ?? task.payload));
    } catch (cause) {
      const subject = jobs.length > 1 ? `the job at index ${index}` : `the job for task "${task.name}"`;
      throw new TypeError(`${subject} is invalid: ${describe(cause)}`, { cause });
    }
  }
  await tx.query(INSERT, [task.app, traceparent ?? null, keys, lines, orderedKeys]);
}

async function lineOf(task: string, job: Job): Promise<string> {
  const { payload, labels } = job;
  const priority = job.priority ?? undefined;
  const key = keyText(job.key);
  const content = toStoredJson(payload ?? null);
  checkLabels(labels ?? {});
  if (key !== undefined) checkRange("the length of the job's key", byteLength(key), 1, MAX_KEY_BYTES);
  if (priority !== undefined) {
    checkRange('priority', priority, -100, 100);
    if (!Number.isInteger(priority)) throw new RangeError(`priority must be an integer, got ${priority}`);
  }
  const at = dueAt(job.at ?? undefined, job.delay ?? undefined);
  // A repeat has a later `at`. The cluster must know it all the same.
  const contentKey = key === undefined ? undefined : await shortHash(toJson([key, content]));
  return toJson({ task, payload, at, priority, labels, key, content_key: contentKey });
}

function checkLabels(labels: Record<string, string>): void {
  const entries = Object.entries(labels).filter(([, value]) => value !== undefined);
  checkRange('the number of labels', entries.length, 0, MAX_LABELS);
  for (const [name, value] of entries) {
    if (name.includes('=')) throw new TypeError(`the label "${name}" must not have = in its name`);
    if (typeof value !== 'string') throw new TypeError(`the label "${name}" must be a string`);
    checkRange("the length of a label's name", byteLength(name), 1, MAX_LABEL_BYTES);
    checkRange(`the length of the label "${name}"`, byteLength(value), 0, MAX_LABEL_BYTES);
  }
}

/** A delay counts from now, however late the row is relayed. */
function dueAt(at: unknown, delay: unknown): string | undefined {
  if (at === undefined && delay === undefined) return undefined;
  if (at !== undefined && delay !== undefined) throw new TypeError('give either at or delay');
  const text = formatInstant('at', at ?? new Date(Date.now() + toMilliseconds('delay', delay)));
  const ms = Date.parse(text);
  if (!INSTANT.test(text) || Number.isNaN(ms)) throw new TypeError('at must be text such as 2027-01-31T09:00:00Z');
  if (ms > Date.now() + MAX_DELAY_MS) throw new RangeError('it is due in more than 366 days');
  return text;
}

/** The other placeholders are the same for all jobs of the task, and stay. */
function orderedKeyOf({ name, orderedKey }: OutboxTask, payload: unknown): string | null {
  const fill = (placeholder: string, path: string | undefined): string => {
    if (path === undefined) return name;
    let value = payload;
    for (const [, quoted, plain] of path.matchAll(FIELD)) {
      value = typeof value === 'object' && value !== null ? Reflect.get(value, quoted ?? plain ?? '') : undefined;
    }
    if (['string', 'number', 'boolean'].includes(typeof value)) return String(value);
    throw new TypeError(`the payload has no string, number or boolean for ${placeholder} of the ordered key`);
  };
  return orderedKey?.replace(PLACEHOLDER, fill) ?? null;
}
