// Writes the instants and durations of a request as the API's text. It must not touch payloads or labels.
import { TIME_FIELDS } from '../generated/inputs.js';
import { formatDuration, formatInstant, isInstant } from '../time.js';
import type { TimeShape } from './times.js';

/** Returns `value` with its times as text, and does not change it. `name` is for errors. */
export function formatTimes(name: string, value: unknown, shape: TimeShape | undefined): unknown {
  if (value === undefined || value === null || shape === undefined) return value;
  if (shape === 'instant' || (shape === 'time' && isInstant(value))) return formatInstant(name, value);
  if (shape === 'duration' || shape === 'time') return formatDuration(name, value);
  if (typeof shape === 'string') return formatTimes(name, value, TIME_FIELDS[shape]);
  if (Array.isArray(value)) return value.map((item) => formatTimes(name, item, shape));
  // `toJson` deals with anything but a record.
  if (typeof value !== 'object' || 'toJSON' in value) return value;
  let copy: Record<string, unknown> | undefined;
  for (const field of Object.keys(value)) {
    const item = (value as Record<string, unknown>)[field];
    const formatted = formatTimes(field, item, shape[Object.hasOwn(shape, field) ? field : '*']);
    if (formatted !== item) (copy ??= { ...value })[field] = formatted;
  }
  return copy ?? value;
}
