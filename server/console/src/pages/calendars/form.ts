// A calendar as the texts of its form. A field whose text is not edited keeps its value, as do fields without a text.
import type { Schemas } from '../../api/client';
import { formatLabel, parseLabels } from '../../format/labels';

export type Calendar = Schemas['CalendarSpec'];
export type Texts = ReturnType<typeof toTexts>;

export function specOf(view: Schemas['CalendarView']): Calendar {
  return Object.fromEntries(Object.entries(view).filter(([key]) => !['name', 'version', 'updated_at'].includes(key)));
}

export function toTexts({ weekdays, hours, time_zone, dates, except_dates, titles, windows, labels }: Calendar) {
  const line = (date: string): string => (titles?.[date] ? `${date} # ${titles[date].replace(/\s+/g, ' ')}` : date);
  return {
    weekdays: weekdays?.join(', ') ?? '',
    hours: hours?.join(', ') ?? '',
    time_zone: time_zone ?? '',
    dates: dates?.map(line).join('\n') ?? '',
    except_dates: except_dates?.map(line).join('\n') ?? '',
    windows: windows?.map(({ from, until }) => `${from}/${until}`).join('\n') ?? '',
    labels: Object.entries(labels ?? {})
      .map(([key, value]) => formatLabel(key, value))
      .join(', '),
  };
}

const words = (text: string): string[] => text.split(/[\s,]+/).filter(Boolean);

/** Reads lines such as `12-25, 12-26 # Christmas`. */
function parseDates(text: string): { date: string; title: string }[] {
  return text.split('\n').flatMap((line) => {
    const [dates = '', ...rest] = line.split('#');
    const title = rest.join('#').trim();
    if (title && !words(dates).length) throw new Error(`The title "${title}" has no date before it.`);
    return words(dates).map((date) => ({ date, title }));
  });
}

function parseWindow(text: string): Schemas['TimeWindow'] {
  const [from, until, ...rest] = text.split('/');
  if (!from || !until || rest.length)
    throw new Error(`${text} is not a window. Write its start and end with a / between.`);
  return { from, until };
}

/** Returns `original` with the user's edits. Throws if a text cannot be read. The node checks the values. */
export function fromTexts(texts: Texts, original: Calendar): Calendar {
  const dates = parseDates(texts.dates);
  const exceptDates = parseDates(texts.except_dates);
  const titled = [...dates, ...exceptDates].filter(({ title }) => title);
  const typed = {
    weekdays: words(texts.weekdays),
    hours: words(texts.hours),
    time_zone: texts.time_zone.trim() || undefined,
    dates: dates.map(({ date }) => date),
    except_dates: exceptDates.map(({ date }) => date),
    windows: words(texts.windows).map(parseWindow),
    labels: parseLabels(texts.labels),
  };
  const before = toTexts(original);
  const edited = (Object.keys(texts) as (keyof Texts)[]).filter((field) => texts[field] !== before[field]);
  const calendar: Calendar = { ...original, ...Object.fromEntries(edited.map((field) => [field, typed[field]])) };
  if (edited.includes('dates') || edited.includes('except_dates')) {
    calendar.titles = Object.fromEntries(titled.map(({ date, title }) => [date, title]));
  }
  return calendar;
}
