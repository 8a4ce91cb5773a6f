// Compares a payload with what its handler will get. No message may quote a value, which could be a secret.
import { isDeepStrictEqual } from 'node:util';

import { warn } from '../errors.js';
import type { StandardSchema } from './schema.js';

type Fields = Record<string, unknown>;
type Union = StandardSchema & { options: StandardSchema[] };

interface Loss {
  /**
   * `corrupt` is an error. `dropped` (a field, by the schema) and `class` are errors if a union is the cause. `text` is
   * a loss only if the schema would keep the object.
   */
  kind: 'corrupt' | 'dropped' | 'class' | 'text' | 'changed';
  path: string[];
  problem: string;
}

const MASK = /^(\*{3,}|•{3,}|[[<*]+(redacted|secret|hidden|masked|filtered)\b.*[\]>*])$/i;
/** Bounds the memory for warnings, because the names of fields may be data. */
const MAX_REMEMBERED = 100;
const MAX_SCHEMA_PARTS = 100_000;
/** A field's name, and a value, that no schema expects. */
const PROBE = 'campanile/probe';
const PROBE_VALUE = [{ [PROBE]: true }];

const isObject = (value: unknown): value is Fields => typeof value === 'object' && value !== null;
const valueAt = (value: unknown, path: string[]): unknown => path.reduce((item, key) => Object(item)[key], value);

function isInstance(value: object): boolean {
  const prototype = Object.getPrototypeOf(value) as object | null;
  return !Array.isArray(value) && prototype !== null && Object.getPrototypeOf(prototype) !== null;
}

/** `sent` is the caller's value, `stored` its JSON, and `received` what the schema makes of that. */
export function findLosses(sent: unknown, stored: unknown, received: unknown): Loss[] {
  const losses: Loss[] = [];
  compare(sent, stored, received, [], losses);
  return losses;
}

/** The cluster takes `null` for no payload, and gives the job that of its task. */
export async function lossOfNull(schema: StandardSchema | undefined): Promise<Loss> {
  const isValue = schema && (await resultOf(schema, null));
  const problem = "null arrives as the task's own payload. Pass nothing to get that, or put the null in an object";
  return { kind: isValue ? 'corrupt' : 'changed', path: [], problem };
}

function compare(sent: unknown, stored: unknown, received: unknown, path: string[], losses: Loss[]): void {
  if (sent === stored) return;
  const add = (kind: Loss['kind'], problem: string, ...field: string[]): void =>
    void losses.push({ kind, problem, path: [...path, ...field] });
  if (typeof stored === 'string' && (stored === 'REDACTED' || MASK.test(stored))) {
    return add('corrupt', 'toJSON masks a secret, so the handler would get the mask. Pass a reference to the secret');
  }
  if (typeof stored === 'string' && received === stored && isObject(sent)) {
    const field = path.findLast((key) => Number.isNaN(Number(key)));
    return add(
      'text',
      `the ${sent.constructor?.name}${field ? ` in "${field}"` : ''} arrives as text. Make the schema convert it`,
    );
  }
  if (!isObject(sent) || !isObject(stored)) return;
  if (Buffer.isBuffer(sent)) {
    if (!ArrayBuffer.isView(received)) add('changed', 'a Buffer arrives as { type, data }. Read it with Buffer.from');
    return;
  }
  const hasToJson = typeof sent.toJSON === 'function';
  const hasFields = isObject(received) && !Array.isArray(stored);
  if (
    hasFields &&
    isInstance(sent) &&
    sent.constructor !== received.constructor &&
    (!hasToJson || isInstance(received))
  ) {
    add('class', `an instance of ${sent.constructor?.name} loses its class, getters and private fields`);
  }
  if (hasFields && hasToJson) {
    const isRenaming = Object.keys(stored).some((key) => !(key in sent));
    for (const key of Object.keys(isRenaming ? received : sent)) {
      if (key in stored || sent[key] === undefined || typeof sent[key] === 'function') continue;
      if (isDeepStrictEqual(sent[key], received[key])) continue;
      const alias = Object.keys(stored).find((name) => !(name in sent) && isDeepStrictEqual(stored[name], sent[key]));
      if (alias) add('corrupt', `toJSON writes "${key}" as "${alias}", so the handler would get another value`, key);
      else add('changed', `toJSON leaves out "${key}"`, key);
    }
  }
  // A schema may filter or sort a list.
  const fields = isObject(received) && (hasFields || received.length === stored.length) ? received : undefined;
  for (const key of Object.keys(stored)) {
    if (hasFields && !(key in received)) add('dropped', `the schema drops the field "${key}"`, key);
    if (Array.isArray(sent) && sent[key] === undefined) add('changed', 'undefined in a list arrives as null', key);
    path.push(key);
    compare(sent[key], stored[key], fields?.[key], path, losses);
    path.pop();
  }
}

/** Decides which losses in the payloads of one task are errors, and warns once of each other kind. */
export class LossReporter {
  readonly #subject: string;
  readonly #schema: StandardSchema | undefined;
  readonly #seen = new Set<string>();
  #unions: Union[] | undefined;

  constructor(subject: string, schema: StandardSchema | undefined) {
    this.#subject = subject;
    this.#schema = schema;
  }

  async report(losses: Loss[], sent: unknown, stored: unknown, received: unknown): Promise<void> {
    const message = ({ path, problem }: Loss): string =>
      `${this.#subject}${path.length > 0 ? `, at ${path.join('.')}` : ''}: ${problem}`;
    for (const loss of losses) {
      if (loss.kind === 'corrupt') throw new TypeError(message(loss));
      if (
        (loss.kind === 'dropped' || loss.kind === 'class') &&
        (await this.#isWrongMember(loss, sent, stored, received))
      ) {
        throw new TypeError(
          `${message(loss)}, because another member of a union matches first. Give each member a tag`,
        );
      }
    }
    for (const loss of losses) {
      if (loss.kind === 'text' && !this.#schema) continue;
      if (this.#seen.has(loss.problem) || this.#seen.size === MAX_REMEMBERED) continue;
      this.#seen.add(loss.problem);
      if (loss.kind === 'text' && !(await this.#keepsObject(loss.path, sent, stored))) continue;
      if (loss.kind !== 'dropped' || (await this.#ignores(loss.path, stored, received))) warn(message(loss));
    }
  }

  /** A field that the schema converts to another one is not lost. */
  async #ignores(path: string[], stored: unknown, received: unknown): Promise<boolean> {
    return isDeepStrictEqual(await outputOf(this.#schema, replaced(stored, path, PROBE_VALUE)), received);
  }

  async #keepsObject(path: string[], sent: unknown, stored: unknown): Promise<boolean> {
    const result = await resultOf(this.#schema, replaced(stored, path, valueAt(sent, path)));
    return isObject(valueAt(result?.value, path));
  }

  /** Returns whether a union on the loss's path has chosen this output, although another member keeps the value. */
  async #isWrongMember({ kind, path }: Loss, sent: unknown, stored: unknown, received: unknown): Promise<boolean> {
    for (const union of (this.#unions ??= unionsIn(this.#schema))) {
      for (let depth = 0; depth <= path.length; depth++) {
        const input = valueAt(stored, path.slice(0, depth));
        const output = valueAt(received, path.slice(0, depth));
        if (!isObject(output) || !isDeepStrictEqual(await outputOf(union, input), output)) continue;
        for (const member of union.options) {
          const kept = valueAt(await outputOf(member, input), path.slice(depth));
          if (kept === undefined) continue;
          if (kind === 'class') {
            if (Object(kept).constructor === Object(valueAt(sent, path)).constructor) return true;
          } else if (!(await isCatchAll(member))) return true;
        }
      }
    }
    return false;
  }
}

async function isCatchAll(schema: StandardSchema): Promise<boolean> {
  return PROBE in Object(await outputOf(schema, { [PROBE]: PROBE }));
}

/** Returns a copy of `stored` with `value` at `path`. */
function replaced(stored: unknown, path: string[], value: unknown): unknown {
  if (path.length === 0) return value;
  const copy: unknown = JSON.parse(JSON.stringify(stored));
  (valueAt(copy, path.slice(0, -1)) as Fields)[path.at(-1) as string] = value;
  return copy;
}

/** Gives the schema a copy, because it may change its input. */
async function outputOf(schema: StandardSchema | undefined, value: unknown): Promise<unknown> {
  return value === undefined ? undefined : (await resultOf(schema, JSON.parse(JSON.stringify(value))))?.value;
}

/** Returns nothing for an invalid value. */
async function resultOf(schema: StandardSchema | undefined, value: unknown): Promise<{ value: unknown } | undefined> {
  try {
    const result = await schema?.['~standard'].validate(value);
    return result?.issues ? undefined : result;
  } catch {
    return undefined;
  }
}

/** Standard Schema does not show a schema's parts. In Zod and Valibot, a union has its members in `options`. */
function unionsIn(schema: StandardSchema | undefined): Union[] {
  const parts = new Set<unknown>([schema]);
  const unions: Union[] = [];
  for (const part of parts) {
    if (!isObject(part) || parts.size > MAX_SCHEMA_PARTS) continue;
    const { options, shape, _def } = part;
    if ('~standard' in part && Array.isArray(options) && options[0]?.['~standard'])
      unions.push(part as unknown as Union);
    for (const inner of [...Object.values(part), shape, _def]) if (isObject(inner)) parts.add(inner);
  }
  return unions;
}
