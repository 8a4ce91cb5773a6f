import { nodeTime, type Schemas } from '../api/client';
import { clock } from '../state/clock.svelte';
import { timeFormat } from '../state/preferences.svelte';

const UNITS = [
  ['d', 86_400_000],
  ['h', 3_600_000],
  ['m', 60_000],
  ['s', 1000],
] as const;

/** Formats a span with its two largest units, such as `2h 5m`. */
export function duration(ms: number): string {
  if (ms < 1000) return `${Math.max(0, Math.round(ms))}ms`;
  if (ms < 10_000) return `${Math.floor(ms / 100) / 10}s`;
  const index = UNITS.findIndex(([, size]) => ms >= size);
  const [unit, size] = UNITS[index] ?? UNITS[3];
  const next = UNITS[index + 1];
  const rest = next ? Math.floor((ms % size) / next[1]) : 0;
  return `${Math.floor(ms / size)}${unit}${rest ? ` ${rest}${next?.[0]}` : ''}`;
}

/** Parses a span of the API, such as `1h30m`, into milliseconds. */
export function parseDuration(text: string): number {
  const parts = [...text.matchAll(/(\d+)(ms|[dhms])/g)];
  return parts.reduce(
    (sum, [, value, unit]) => sum + Number(value) * (UNITS.find(([own]) => own === unit)?.[1] ?? 1),
    0,
  );
}

/** Returns the time that `since` or `until` means: an instant, or a span before now. It is NaN if they are empty. */
export function instant(bound: string): number {
  return bound.includes('T') ? Date.parse(bound) : bound ? nodeTime() - parseDuration(bound) : NaN;
}

/** Formats a time relative to now. A time that has passed by at most `graceMs` is `now`. */
export function relativeTime(at: number, graceMs = 0): string {
  const seconds = Math.trunc((at - clock.now) / 1000);
  if (seconds <= 0 && seconds >= -graceMs / 1000) return 'now';
  const span = duration(Math.abs(seconds) * 1000);
  return seconds > 0 ? `in ${span}` : `${span} ago`;
}

/** Formats a time as `2026-03-01 14:05:00`, in UTC or in the browser's zone. */
export function absoluteTime(at: number, isUtc = timeFormat.value === 'utc'): string {
  const shifted = new Date(isUtc ? at : at - new Date(at).getTimezoneOffset() * 60_000);
  return shifted.toISOString().replace(/T(.{8}).*/, ' $1') + (isUtc ? ' UTC' : '');
}

/** Formats a time as the user prefers. */
export function formatTime(at: number, graceMs = 0): string {
  return timeFormat.value === 'relative' ? relativeTime(at, graceMs) : absoluteTime(at);
}

/** Converts the value of a `datetime-local` input to a time of the API. It is UTC if times are shown in UTC. */
export function fromInput(value: string): string {
  return new Date(timeFormat.value === 'utc' ? `${value}Z` : value).toISOString();
}

/** Like `fromInput`, but throws for a local time that a change of the clocks skips. */
export function existingTime(value: string): string {
  const at = fromInput(value);
  if (!toInput(Date.parse(at)).startsWith(value)) throw new Error('The clocks skip this time. Choose another.');
  return at;
}

export function inputZone(): string {
  return timeFormat.value === 'utc' ? 'UTC' : 'local time';
}

/** The inverse of `fromInput`. */
export function toInput(at: number): string {
  return absoluteTime(at).slice(0, 19).replace(' ', 'T');
}

/** Returns the time from a run's fire to its end, or to now. */
export function runDuration(run: { fired_at: string; finished_at?: string | null }): number {
  return (run.finished_at ? Date.parse(run.finished_at) : clock.now) - Date.parse(run.fired_at);
}

/** Returns when a run first started, if that was recorded. */
export function firstStart({ starts }: Schemas['RunView']): string | undefined {
  return starts?.[0]?.attempt === 1 ? starts[0].at : undefined;
}

/** Returns how long a run has waited for its first start, if that is known. A job's delay is no wait. */
export function runWait(run: Schemas['RunView']): number | undefined {
  const started = firstStart(run);
  const isUnstarted = !run.attempts.length && !run.delayed && ['pending', 'missed'].includes(run.state);
  if (!started && !isUnstarted) return undefined;
  const end = started ?? run.finished_at;
  return (end ? Date.parse(end) : clock.now) - Math.max(Date.parse(run.due_at), Date.parse(run.fired_at));
}

/** Turns an explanation of the API into a sentence, with its times as the user prefers. */
export function explanation(text: string): string {
  const withTimes = text.replace(/\d{4}-\d\d-\d\dT[\d:.]+Z/g, (at) =>
    Date.parse(at) ? absoluteTime(Date.parse(at)) : at,
  );
  return withTimes.charAt(0).toUpperCase() + withTimes.slice(1);
}
