// Lays a calendar out as a year. The rules must stay those of `timer/src/calendar.rs`.
import type { Schemas } from '../../api/client';

type Calendar = Schemas['CalendarView'];

export type Day = {
  /** Such as `2027-12-25`. Dates in this form compare as text. */
  date: string;
  /** From 0 for Monday. */
  weekday: number;
  /** What `weekdays`, `dates` and `except_dates` make of the day. */
  kind: 'included' | 'excepted' | 'outside';
  hasWindow: boolean;
  titles: string[];
};

/** An entry of `dates` or `except_dates`, with its first and last day in one year. */
export type Entry = { first: string; last: string; kind: 'included' | 'excepted'; title?: string };

export const WEEKDAYS = ['mon', 'tue', 'wed', 'thu', 'fri', 'sat', 'sun'];

/** Returns a function that gives the date of an instant in a zone. Throws if the browser does not know the zone. */
function dateIn(timeZone: string): (at: number) => string {
  const format = new Intl.DateTimeFormat('en', { timeZone, year: 'numeric', month: '2-digit', day: '2-digit' });
  return (at) => format.format(at).replace(/(\d+)\/(\d+)\/(\d+)/, '$3-$1-$2');
}

/** Returns the zone in which windows are given their days: the calendar's, if it has one that the browser knows. */
export function zoneOf({ time_zone }: Calendar): string {
  try {
    if (time_zone) dateIn(time_zone);
    return time_zone ?? 'UTC';
  } catch {
    return 'UTC';
  }
}

export function today(calendar: Calendar, now: number): string {
  return dateIn(zoneOf(calendar))(now);
}

function hasWeekday({ weekdays = [], dates = [], hours = [] }: Calendar, weekday: number): boolean {
  if (!weekdays.length && !dates.length) return hours.length > 0;
  return weekdays.some((range) => {
    const [first = 0, last = first] = range.split('-').map((name) => WEEKDAYS.indexOf(name.slice(0, 3).toLowerCase()));
    return (weekday - first + 7) % 7 <= (last - first + 7) % 7;
  });
}

export function layOut(calendar: Calendar, year: number) {
  const dates = Array.from({ length: 366 }, (_, index) => new Date(Date.UTC(year, 0, index + 1)))
    .filter((date) => date.getUTCFullYear() === year)
    .map((date) => ({ date: date.toISOString().slice(0, 10), weekday: (date.getUTCDay() + 6) % 7 }));
  type Span = { first: string; last: string };
  const covers = ({ first, last }: Span, date: string): boolean => first <= date && date <= last;
  const isInYear = (span: Span): boolean => dates.some(({ date }) => covers(span, date));

  const toEntry = (text: string, kind: Entry['kind']): Entry => {
    const [first = '', last = first] = (text.length === 'MM-DD'.length ? `${year}-${text}` : text).split('/');
    return { first, last, kind, title: calendar.titles?.[text] };
  };
  const entries = [
    ...(calendar.dates ?? []).map((text) => toEntry(text, 'included')),
    ...(calendar.except_dates ?? []).map((text) => toEntry(text, 'excepted')),
  ]
    .filter(isInYear)
    .sort((a, b) => a.first.localeCompare(b.first));

  const dateOf = dateIn(zoneOf(calendar));
  const windows = (calendar.windows ?? [])
    .map(({ from, until }) => ({ from, until, first: dateOf(Date.parse(from)), last: dateOf(Date.parse(until) - 1) }))
    .filter(isInYear);

  const days = dates.map(({ date, weekday }): Day => {
    const own = entries.filter((entry) => covers(entry, date));
    const isListed = own.length > 0 || hasWeekday(calendar, weekday);
    return {
      date,
      weekday,
      kind: own.some(({ kind }) => kind === 'excepted') ? 'excepted' : isListed ? 'included' : 'outside',
      hasWindow: windows.some((window) => covers(window, date)),
      titles: own.flatMap(({ title }) => title ?? []),
    };
  });
  return { days, entries, windows };
}
