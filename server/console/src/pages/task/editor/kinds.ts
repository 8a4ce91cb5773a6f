// Turns a schedule into one of another kind. A look at another kind must lose nothing, so what that kind cannot hold is
// kept for the next that can.
import { nodeTime } from '../../../api/client';
import { isFields, type Fields } from '../../../format/json';
import { parseCron, splitZone } from './cron';

/** Returns whether a schedule takes calendars. */
export function isRecurring(schedule: Fields): boolean {
  return ['every', 'cron', 'repeat'].some((field) => field in schedule);
}

/** Returns `weekly` or `monthly` if the form can show the expression as such, and otherwise `cron`. */
export function kindOfCron(cron: unknown): string {
  const simple = parseCron(cron);
  return simple ? (simple.day === '*' ? 'weekly' : 'monthly') : 'cron';
}

export class ScheduleMemory {
  #at: unknown = new Date(nodeTime() + 86_400_000).toISOString().replace(/:.*/, ':00:00Z');
  #every: unknown = '1h';
  #cron: unknown = '0 9 * * *';
  /** The last expression of each kind. */
  #crons = new Map<string, unknown>();
  #zone: Fields = { time_zone: Intl.DateTimeFormat().resolvedOptions().timeZone };
  /** The calendars, and the fields that the form does not know. */
  #rules: Fields = {};

  remember(schedules: unknown): void {
    for (const schedule of [schedules].flat().filter(isFields).toReversed()) {
      const { at, every, cron, time_zone, dst, ...rules } = schedule;
      delete rules.repeat;
      this.#at = at ?? this.#at;
      this.#every = every ?? this.#every;
      if (isRecurring(schedule)) this.#rules = rules;
      if (!('cron' in schedule)) continue;
      this.#cron = cron;
      this.#zone = { time_zone, dst };
      this.#crons.set(kindOfCron(cron), cron);
    }
  }

  create(kind: string): Fields {
    if (kind === 'at') return { at: this.#at };
    if (kind === 'every') return { every: this.#every, ...this.#rules };
    if (kind === 'cron') return { cron: this.#cron, ...this.#zone, ...this.#rules };
    const { zone = this.#zone.time_zone, expression } = splitZone(String(this.#cron));
    const { minute = 0, hour = 9 } = parseCron(expression) ?? {};
    const other = this.#crons.get(kind) ?? `${minute} ${hour} ${kind === 'monthly' ? 1 : '*'} * *`;
    const cron = kindOfCron(expression) === kind ? expression : other;
    return { cron, ...this.#zone, time_zone: zone, ...this.#rules };
  }
}
