// Serializes values as JSON. It must never lose their contents silently, as `JSON.stringify` does.
import { isError, kindOf } from './values.js';

/** Of a payload, a result or a step's result. */
export const MAX_VALUE_BYTES = 512 << 10;
const MAX_DEPTH = 124;
/** Data in another form, or work that has not been done. */
const NEVER_JSON = new Set(['Map', 'Set', 'Promise', 'Generator', 'AsyncGenerator']);

/** A line of a batch that is JSON text already. */
export class EncodedLine {
  readonly text: string;

  constructor(text: string) {
    this.text = text;
  }
}

function refuse(problem: string): never {
  throw new TypeError(problem);
}

/** Returns the name of an object's class, if its own fields are not its contents. */
function opaqueClass(item: object): string | undefined {
  const prototype = Object.getPrototypeOf(item) as object | null;
  if (Array.isArray(item) || prototype === null || Object.getPrototypeOf(prototype) === null) return undefined;
  const isOpaque = isError(item) || Symbol.iterator in item || Object.keys(item).length === 0;
  return isOpaque ? item.constructor?.name || kindOf(item) : undefined;
}

/**
 * Returns a copy of plain data as it would come back from JSON, at a fraction of the cost: it shares the strings. Returns
 * nothing for a value that needs a closer look.
 */
export function copyPlain(value: unknown, depth = 0): unknown {
  if (typeof value === 'string') return value.isWellFormed() ? value : undefined;
  // Adding 0 turns -0 into 0.
  if (typeof value === 'number') return Number.isFinite(value) ? value + 0 : undefined;
  if (typeof value === 'boolean' || value === null) return value;
  if (typeof value !== 'object' || depth > MAX_DEPTH || (value as { toJSON?: unknown }).toJSON) return undefined;
  if (Array.isArray(value)) {
    const items: unknown[] = [];
    for (let index = 0; index < value.length; index++) {
      if ((items[index] = copyPlain(value[index], depth + 1)) === undefined) return undefined;
    }
    return items;
  }
  if (Object.getPrototypeOf(value) !== Object.prototype) return undefined;
  const fields: Record<string, unknown> = {};
  for (const key of Object.keys(value)) {
    // An inherited name, such as `__proto__`, cannot simply be assigned.
    if (key in Object.prototype || !key.isWellFormed()) return undefined;
    const item = (value as Record<string, unknown>)[key];
    if (item !== undefined && (fields[key] = copyPlain(item, depth + 1)) === undefined) return undefined;
  }
  return fields;
}

/**
 * Throws for a value that is not JSON. `onOpaque` gets a message for each object that would lose its contents, such as
 * an `Error`, a `RegExp` or an invalid `Date`. By default, those throw too.
 */
export function toJson(value: unknown, onOpaque: (problem: string) => void = refuse): string {
  const plain = copyPlain(value);
  if (plain !== undefined) return JSON.stringify(plain);
  const json = JSON.stringify(value, function (this: Record<string, unknown>, key, item: unknown) {
    const problem = (what: string): string => `${what} is not JSON${key && ` (at "${key}")`}`;
    if (typeof item === 'number' && !Number.isFinite(item)) refuse(problem(String(item)));
    if (!key.isWellFormed() || (typeof item === 'string' && !item.isWellFormed())) {
      refuse(`${problem('text with an unpaired surrogate, such as half an emoji,')}. toWellFormed() replaces it`);
    }
    if (typeof item === 'function' || typeof item === 'symbol') refuse(problem(`a ${typeof item}`));
    if (item === null && kindOf(this[key]) === 'Date') onOpaque(problem('an invalid Date'));
    if (typeof item !== 'object' || item === null) return item;
    if (NEVER_JSON.has(kindOf(item))) refuse(problem(`${kindOf(item).startsWith('A') ? 'an' : 'a'} ${kindOf(item)}`));
    const name = opaqueClass(item);
    if (name) onOpaque(problem(`an instance of ${name}`));
    return item;
  }) as string | undefined;
  return json ?? refuse('undefined is not JSON');
}

/** Like `toJson`, for a value that the cluster stores. It also throws for one that the cluster would reject. */
export function toStoredJson(value: unknown, maxBytes = MAX_VALUE_BYTES, onOpaque?: (problem: string) => void): string {
  const json = toJson(value, onOpaque);
  // Each level takes two characters, so this is within both limits.
  if (json.length <= 2 * MAX_DEPTH) return json;
  const bytes = byteLength(json);
  if (bytes > maxBytes) {
    throw new RangeError(`too large: ${bytes} bytes as JSON, the limit is ${maxBytes}`);
  }
  checkDepth(JSON.parse(json), 1);
  return json;
}

function checkDepth(item: unknown, depth: number): void {
  if (typeof item !== 'object' || item === null) return;
  if (depth > MAX_DEPTH) throw new RangeError(`nested deeper than ${MAX_DEPTH} levels`);
  for (const part of Object.values(item)) checkDepth(part, depth + 1);
}

export function byteLength(text: string): number {
  return globalThis.Buffer?.byteLength(text) ?? new TextEncoder().encode(text).length;
}
