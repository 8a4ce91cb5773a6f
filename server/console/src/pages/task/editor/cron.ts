// The cron expressions that the form can show as a time with days of the week, or with a day of the month.

export const WEEKDAYS = ['mon', 'tue', 'wed', 'thu', 'fri', 'sat', 'sun'];

/** `weekdays` are indexes of `WEEKDAYS`. The other fields are as they were written. */
export type SimpleCron = { minute: string; hour: string; day: string; weekday: string; weekdays: number[] };

function parseWeekdays(field: string): number[] | undefined {
  if (field === '*') return [...WEEKDAYS.keys()];
  const days = new Set<number>();
  for (const range of field.toLowerCase().split(',')) {
    // In cron, Sunday is both 0 and 7.
    const ends = range.split('-').map((day) => (/^[0-7]$/.test(day) ? Number(day) : WEEKDAYS.indexOf(day) + 1 || NaN));
    const [first = NaN, last = first] = ends;
    if (ends.length > 2 || !(first <= last)) return undefined;
    for (let day = first; day <= last; day++) days.add((day + 6) % 7);
  }
  return [...days];
}

export function parseCron(cron: unknown): SimpleCron | undefined {
  const pattern = /^([0-5]?\d) ([01]?\d|2[0-3]) (\*|[1-9]|[12]\d|3[01]) \* (\S+)$/;
  const [, minute = '', hour = '', day = '', weekday = ''] = (typeof cron === 'string' && pattern.exec(cron)) || [];
  const weekdays = parseWeekdays(weekday);
  return weekdays && (day === '*' || weekday === '*') ? { minute, hour, day, weekday, weekdays } : undefined;
}

export function formatCron({ minute, hour, day, weekday }: SimpleCron): string {
  return `${minute} ${hour} ${day} * ${weekday}`;
}

export function formatWeekdays(days: number[]): string {
  const names = WEEKDAYS.filter((_, index) => days.includes(index)).join();
  return days.length === WEEKDAYS.length ? '*' : names.replace('mon,tue,wed,thu,fri', 'mon-fri');
}

/** Separates the `CRON_TZ=` at the start of an expression, which overrides the schedule's zone. */
export function splitZone(cron: string): { zone?: string; expression: string } {
  const [prefix = '', zone] = /^\s*(?:CRON_)?TZ=(\S+)\s*/.exec(cron) ?? [];
  return { zone, expression: cron.slice(prefix.length) };
}
