// The short forms of a task's definition.
import type * as I from './generated/inputs.js';
import type * as T from './generated/types.js';
import type { Duration, Instant } from './time.js';

/** A task's definition, with short forms of `target` and `schedules`. */
export interface TaskInput extends Omit<I.TaskSpecSentBack, 'target'> {
  target?: I.Target;
  /** Makes this queue the target. */
  queue?: string;
  /** Makes the jobs of a queue take turns by this key, such as `{{ payload.tenant }}`. */
  fairKey?: string;
  /** Makes a webhook to this URL the target. */
  url?: string;
  /** Adds a cron schedule. */
  cron?: string;
  /** The time zone of `cron`. Default: UTC. */
  timeZone?: string;
  /** Adds a schedule with this period, such as `5m`. */
  every?: Duration;
  /** Adds one occurrence at this instant. For a job with its own time, use `trigger`. */
  at?: Instant;
  /** Adds one occurrence after this duration, such as `15m`. For a delayed job, use `trigger`. */
  delay?: Duration;
}

/** A `TaskInput` whose durations are text. */
export interface TaskOptions
  extends Omit<T.TaskSpecSentBack, 'target'>, Pick<TaskInput, 'queue' | 'fairKey' | 'url' | 'cron' | 'timeZone'> {
  target?: T.Target;
  every?: string;
  at?: string | Date;
  delay?: string;
}

export function expand(task: TaskInput): I.TaskSpecSentBack {
  const { target, queue, fairKey, url, cron, timeZone, every, at, delay, ...fields } = task;
  const targets = [target, queue && { queue: { name: queue, fair_key: fairKey } }, url && { http: { url } }].filter(
    Boolean,
  );
  if (targets.length !== 1) throw new TypeError('a task needs exactly one of queue, url and target');
  if (fairKey !== undefined && !queue) throw new TypeError('fairKey needs queue. A target has its own fair_key');
  if (timeZone !== undefined && cron === undefined) throw new TypeError('timeZone needs cron');
  const schedules = [...(fields.schedules ?? [])];
  if (cron !== undefined) schedules.push({ cron, time_zone: timeZone });
  if (every !== undefined) schedules.push({ every });
  if (at !== undefined) schedules.push({ at });
  if (delay !== undefined) schedules.push({ delay });
  return { ...fields, schedules, target: targets[0] as I.Target };
}

/** Returns whether a task has schedules, and each of them has one occurrence. */
export function isOneTime({ schedules }: I.TaskSpecSentBack): boolean {
  return Boolean(schedules?.length && schedules.every((schedule) => 'at' in schedule || 'delay' in schedule));
}
