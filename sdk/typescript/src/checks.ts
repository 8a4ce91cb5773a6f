// Checks of arguments, for callers that no compiler has checked.
import { kindOf } from './values.js';

/** Throws unless `value` is a number from `min` to `max`. */
export function checkRange(name: string, value: unknown, min: number, max: number): void {
  if (typeof value !== 'number' || !(value >= min && value <= max)) {
    const given = typeof value === 'string' ? `"${value}"` : String(value);
    throw new RangeError(`${name} must be a number from ${min} to ${max}, got ${given}`);
  }
}

/** Throws unless calling `handler` runs its body. */
export function checkHandler(subject: string, handler: unknown): void {
  if (typeof handler !== 'function') throw new TypeError(`the handler for ${subject} is not a function`);
  if (kindOf(handler).endsWith('GeneratorFunction')) {
    throw new TypeError(`the handler for ${subject} is a generator function, whose body would never run`);
  }
}

/** Returns an idempotency key as text. A number or an id object will do, but not an object whose text is always the same. */
export function keyText(key: unknown): string | undefined {
  if (key === undefined || key === null) return undefined;
  const text = String(key);
  if (typeof key !== 'string' && (typeof key === 'function' || text.includes('[object '))) {
    throw new TypeError(`an idempotency key must be a string, got a value of type ${kindOf(key)}`);
  }
  return text;
}

/** Throws if `rest`, the part of an options object that was not destructured, has a field. */
export function rejectUnknown(rest: object): void {
  const [name] = Object.keys(rest);
  if (name !== undefined) throw new TypeError(`unknown option "${name}"`);
}
