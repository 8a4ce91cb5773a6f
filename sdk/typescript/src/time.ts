// Instants, durations and pauses.
import { kindOf } from './values.js';

/** A `Date`, a `Temporal.Instant` or `Temporal.ZonedDateTime`, or RFC 3339 text. */
export type Instant = Date | { epochMilliseconds: number } | string;

/** Text such as `15m`, a number of seconds, or parts such as `{ minutes: 15 }`, which a `Temporal.Duration` has. */
export type Duration = string | number | Partial<Record<keyof typeof PART_MS, number>>;

const UNIT_MS: Record<string, number> = { ms: 1, s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000, w: 604_800_000 };
const PART_MS = {
  weeks: 604_800_000,
  days: 86_400_000,
  hours: 3_600_000,
  minutes: 60_000,
  seconds: 1000,
  milliseconds: 1,
};
const DURATION_PART = /([\d.]+)(ms|[smhdw])/g;
/** The first two groups are the time to the millisecond and the finer digits. */
const FINE_INSTANT = /^(\d{4}-\d\d-\d\d[Tt ][\d:]{8}\.\d{3})(\d+)([Zz]|[+-]\d\d:\d\d)$/;

export function isInstant(value: unknown): boolean {
  return typeof value === 'string'
    ? /^\d{4}-/.test(value)
    : kindOf(value) === 'Date' || 'epochMilliseconds' in Object(value);
}

/** Returns an instant as the API's text, rounded to a millisecond. The cluster checks any other text. */
export function formatInstant(name: string, value: unknown): string {
  if (typeof value === 'string') {
    const [, time, finer, offset] = FINE_INSTANT.exec(value) ?? [];
    const ms = Date.parse(`${time}${offset}`) + Math.round(Number(`0.${finer}`));
    // `Date.parse` would turn February 30 into a day of March.
    const isRealDay = ms && new Date(value.slice(0, 10)).toISOString().startsWith(value.slice(0, 10));
    return isRealDay ? new Date(ms).toISOString() : value;
  }
  const date = kindOf(value) === 'Date' ? (value as Date) : new Date(Object(value).epochMilliseconds);
  if (Number.isNaN(date.getTime()))
    throw new TypeError(`${name} must be a valid Date, or text such as 2027-01-31T09:00:00Z`);
  return date.toISOString();
}

/** Returns a duration as the API's text, rounded to a millisecond. The cluster checks text. */
export function formatDuration(name: string, value: unknown): string {
  return typeof value === 'string' ? value : `${toMilliseconds(name, value)}ms`;
}

/** Returns a duration in whole milliseconds. Text must have the form `1m30s`. */
export function toMilliseconds(name: string, value: unknown): number {
  const isText = typeof value === 'string' && /^(\d+(\.\d+)?(ms|[smhdw]))+$/.test(value);
  const ms = Math.round(
    isText ? parseDuration(value) : typeof value === 'number' ? value * 1000 : sumParts(Object(value)),
  );
  if (!(Number.isSafeInteger(ms) && ms >= 0)) {
    const forms =
      'text such as "15m", a number of seconds, or parts from weeks to milliseconds such as { minutes: 15 }';
    throw new TypeError(`${name} must be a duration that is not negative: ${forms}`);
  }
  return ms;
}

/** Returns NaN unless the object has only parts of a fixed length, which months and years are not. */
function sumParts(parts: Record<string, unknown>): number {
  const known = Object.entries(PART_MS).filter(([part]) => parts[part] !== undefined);
  const others = [...Object.keys(parts), 'months', 'years'].filter((part) => !(part in PART_MS));
  if (known.length === 0 || others.some((part) => typeof parts[part] === 'number' && parts[part] !== 0)) return NaN;
  return known.reduce((sum, [part, ms]) => sum + (typeof parts[part] === 'number' ? parts[part] * ms : NaN), 0);
}

/** Converts a duration such as `1m30s` to milliseconds. */
export function parseDuration(text: string): number {
  let total = 0;
  for (let part = DURATION_PART.exec(text); part; part = DURATION_PART.exec(text)) {
    total += Number(part[1]) * (UNIT_MS[part[2] as string] ?? 0);
  }
  return total;
}

export function formatSeconds(seconds: number): string {
  return `${Math.round(seconds * 1000)}ms`;
}

/** Resolves after `ms`, or as soon as `signal` aborts. */
export function pause(ms: number, signal?: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    if (signal?.aborted) return resolve();
    const end = (): void => {
      clearTimeout(timer);
      signal?.removeEventListener('abort', end);
      resolve();
    };
    const timer = setTimeout(end, Math.max(ms, 0));
    signal?.addEventListener('abort', end);
  });
}
