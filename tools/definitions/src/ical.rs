//! Expands the events of an iCalendar file (RFC 5545) into the dates and windows of a calendar.
//!
//! The result depends only on the file and the calendar's zone, never on the current time.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use campanile_model::{CalendarSpec, TimeWindow, Timestamp, limits};
use jiff::civil::{Date, Time};
use jiff::tz::TimeZone;
use jiff::{Span, ZonedDateTime};

mod rule;
mod syntax;
mod zones;

use rule::Rule;
use syntax::{Event, Moment, Property};

/// Returns the text of a file. Some programs fold a line inside a character, which RFC 5545 asks readers to repair.
pub fn decode(mut bytes: &[u8]) -> io::Result<String> {
    let mut whole = Vec::with_capacity(bytes.len());
    while let [first, rest @ ..] = bytes {
        match bytes {
            [b'\r', b'\n', b' ' | b'\t', 0x80..=0xbf, ..] => bytes = &bytes[3..],
            _ => {
                whole.push(*first);
                bytes = rest;
            }
        }
    }
    campanile_server::files::decode(&whole)
}

/// The most entries of a calendar that get a title, so that the titles never make it too large for a request.
const MAX_TITLES: usize = 1000;

const SKIP_HINT: &str = "or leave such events out with --skip-unsupported (in a file, `ical_skip_unsupported`)";

/// Which events of a file count.
#[derive(Clone, Debug, Default)]
pub struct Filter {
    /// If there are any, a title must contain one of these texts. Case is ignored.
    pub only_title: Vec<String>,
    /// A title must contain none of these texts.
    pub skip_title: Vec<String>,
    /// An event that cannot be used is left out, and is no error.
    pub skip_unsupported: bool,
}

impl Filter {
    fn admits(&self, event: &Event) -> bool {
        let title = event.title().to_lowercase();
        let has_any = |texts: &[String]| texts.iter().any(|text| title.contains(&text.to_lowercase()));
        (self.only_title.is_empty() || has_any(&self.only_title)) && !has_any(&self.skip_title)
    }
}

/// Why events could not be used.
#[derive(Debug, Default)]
pub struct Skipped(Vec<String>);

impl Skipped {
    pub fn note(&self) -> Option<String> {
        self.0.first().map(|first| format!("events left out: {}; the first is at {first}", self.0.len()))
    }
}

/// Adds all-day events to `dates` and timed events to `windows`. With `except`, adds all-day events to `except_dates`,
/// and refuses timed ones. An error names the line.
pub fn expand(spec: &mut CalendarSpec, text: &str, except: bool, filter: &Filter) -> Result<Skipped, String> {
    let file = syntax::parse(text, zones::of_observances)?;
    let own_zone = spec.time_zone.as_deref().map(campanile_timer::zone::find).transpose();
    let zone = own_zone.map_err(|rejection| rejection.message)?.or(file.zone);
    let events = latest_revisions(&file.events);
    if !filter.only_title.is_empty() && !events.iter().any(|event| filter.admits(event)) {
        return Err(format!("no event's title contains any of {:?}, so nothing would be left", filter.only_title));
    }
    // An event with a `RECURRENCE-ID` replaces one instance of the event with the same `UID`.
    let mut replaced: BTreeMap<&str, Vec<Moment>> = BTreeMap::new();
    for event in &events {
        if let (Some(uid), Some(id)) = (event.get("UID"), event.get("RECURRENCE-ID")) {
            if id.parameter("RANGE").is_some() {
                return Err(id.error("RANGE is not supported; end the series, and start another"));
            }
            replaced.entry(uid.value.as_str()).or_default().push(id.moment(&id.value)?);
        }
    }
    let mut entries = Entries::default();
    let mut skipped = Skipped::default();
    let mut titles = BTreeMap::new();
    let is_cancelled = |event: &Event| event.get("STATUS").is_some_and(|status| status.is("CANCELLED"));
    for event in events.into_iter().filter(|event| !is_cancelled(event) && filter.admits(event)) {
        let uid = event.get("UID").filter(|_| event.get("RECURRENCE-ID").is_none());
        let removed = uid.and_then(|uid| replaced.get(uid.value.as_str())).cloned().unwrap_or_default();
        match Series::new(event, zone.as_ref(), except).and_then(|series| series.entries(removed)) {
            Ok(own) => {
                let title = event.title();
                for day in own.dates {
                    titles.entry(day.clone()).or_insert_with(|| title.clone());
                    entries.dates.insert(day);
                }
                entries.windows.extend(own.windows);
            }
            Err(why) if filter.skip_unsupported => skipped.0.push(why),
            Err(why) => return Err(format!("{why}; {SKIP_HINT}")),
        }
        if entries.dates.len() + entries.windows.len() > limits::CALENDAR_ENTRIES {
            return Err(event.begin().error(&format!(
                "with this event the file has more than {} days and windows, the limit of a calendar; end its rule \
                 earlier, or use weekdays and hours",
                limits::CALENDAR_ENTRIES
            )));
        }
    }
    let dates = if except { &mut spec.except_dates } else { &mut spec.dates };
    dates.extend(entries.dates);
    spec.windows.extend(entries.windows.into_iter().map(|(from, until)| TimeWindow { from, until }));
    let room = MAX_TITLES.saturating_sub(spec.titles.len());
    spec.titles.extend(titles.into_iter().filter(|(_, title)| !title.is_empty()).take(room));
    Ok(skipped)
}

/// Leaves out each event that the file also has with a higher `SEQUENCE`.
fn latest_revisions(events: &[Event]) -> Vec<&Event> {
    fn identity(event: &Event) -> Option<(&str, Option<&str>)> {
        let uid = event.get("UID").filter(|uid| !uid.value.is_empty())?;
        Some((&uid.value, event.get("RECURRENCE-ID").map(|id| id.value.as_str())))
    }
    let sequence = |event: &Event| event.get("SEQUENCE").and_then(|number| number.value.parse().ok()).unwrap_or(0u64);
    let mut latest = BTreeMap::new();
    for event in events {
        let highest = latest.entry(identity(event)).or_default();
        *highest = sequence(event).max(*highest);
    }
    events.iter().filter(|event| identity(event).is_none() || latest[&identity(event)] == sequence(event)).collect()
}

#[derive(Default)]
struct Entries {
    dates: BTreeSet<String>,
    windows: BTreeSet<(Timestamp, Timestamp)>,
}

/// An event and its repetitions.
struct Series<'a> {
    event: &'a Event,
    start_property: &'a Property,
    start: Moment,
    /// The zone of the times that name none. `None` for an all-day event.
    zone: Option<TimeZone>,
    length: Span,
}

impl<'a> Series<'a> {
    fn new(event: &'a Event, default_zone: Option<&TimeZone>, except: bool) -> Result<Self, String> {
        let start_property = event.get("DTSTART").ok_or_else(|| event.begin().error("the event has no DTSTART"))?;
        let start = start_property.moment(&start_property.value)?;
        let end = event.get("DTEND").map(|end| end.moment(&end.value)).transpose()?;
        let is_midnight = |moment: &Moment| moment.local.time() == Time::midnight();
        // Outlook may write an all-day event as a timed one from midnight to midnight.
        let is_marked = event.get("X-MICROSOFT-CDO-ALLDAYEVENT").is_some_and(|mark| mark.is("TRUE"));
        let is_whole_days = is_midnight(&start) && end.as_ref().is_some_and(is_midnight);
        let zone = if !start.has_time || (is_whole_days && (is_marked || except)) {
            None
        } else if except {
            let why = "only all-day events can be taken out of a calendar; put events with a time in a calendar of \
                       their own, and name that in the schedule's except_in";
            return Err(start_property.error(why));
        } else {
            let why = "the time has no zone; give the calendar a time zone";
            Some(start.zone.as_ref().or(default_zone).ok_or_else(|| start_property.error(why))?.clone())
        };
        let mut series = Self { event, start_property, start, zone, length: Span::new() };
        if let Some(property) = event.get("DTEND").or(event.get("DURATION")) {
            let length = match &end {
                Some(end) => series.length_until(end),
                None => property.value.parse::<Span>().ok(),
            };
            let why = "expected an end after the start, or a duration such as PT2H";
            series.length = length.filter(|length| !length.is_negative()).ok_or_else(|| property.error(why))?;
        }
        Ok(series)
    }

    fn length_until(&self, end: &Moment) -> Option<Span> {
        if self.zone.is_none() {
            // Some programs end a day at 23:59:59.
            let day = end.local.date();
            let day = if end.local.time() == Time::midnight() { day } else { day.tomorrow().ok()? };
            return day.since(self.start.local.date()).ok();
        }
        self.zoned(end)?.timestamp().since(self.zoned(&self.start)?.timestamp()).ok()
    }

    /// Returns `None` for an all-day event.
    fn zoned(&self, moment: &Moment) -> Option<ZonedDateTime> {
        moment.zone.as_ref().unwrap_or(self.zone.as_ref()?).to_zoned_datetime(moment.local).ok()
    }

    /// Returns the instant of a time, if the event is a timed one.
    fn instant(&self, moment: &Moment) -> Option<jiff::Timestamp> {
        self.zoned(moment).filter(|_| moment.has_time).map(|zoned| zoned.timestamp())
    }

    /// Returns the day that a moment stands for. For an all-day event, Outlook writes local midnight in UTC, which east
    /// of Greenwich is on the day before.
    fn day(moment: &Moment) -> Date {
        let day = moment.local.date();
        let time = moment.local.time();
        let is_eastern_midnight = moment.zone == Some(TimeZone::UTC) && time.hour() >= 11 && time.minute() % 15 == 0;
        if is_eastern_midnight { day.tomorrow().unwrap_or(day) } else { day }
    }

    fn on(&self, day: Date) -> Moment {
        Moment { local: day.to_datetime(self.start.local.time()), ..self.start.clone() }
    }

    /// Returns the instances, except those that start at one of `removed`.
    fn entries(&self, mut removed: Vec<Moment>) -> Result<Entries, String> {
        let mut entries = Entries::default();
        if let Some(property) = self.event.get("EXRULE") {
            return Err(property.error("it is not supported; list the days with EXDATE"));
        }
        for property in self.event.all("EXDATE") {
            removed.extend(property.moments()?);
        }
        let first_day = self.start.local.date();
        let is_one_day = self.zone.is_none() && self.last_day(first_day) == Some(first_day);
        let mut starts = vec![self.start.clone()];
        for property in self.event.all("RRULE").filter(|rule| !rule.value.is_empty()) {
            let rule = Rule::parse(property, first_day)?;
            if is_one_day && removed.is_empty() && rule.is_anniversary_of(first_day) {
                entries.dates.insert(format!("{:02}-{:02}", first_day.month(), first_day.day()));
                starts.retain(|start| start.local != self.start.local);
                continue;
            }
            let is_in_time = |start: &Moment| {
                rule.until.as_ref().is_none_or(|until| match self.instant(until) {
                    Some(until) => self.instant(start).is_some_and(|start| start <= until),
                    None => start.local.date() <= Self::day(until),
                })
            };
            starts.extend(rule.days_after(first_day).into_iter().map(|day| self.on(day)).take_while(is_in_time));
        }
        for property in self.event.all("RDATE") {
            let with_time = |start: Moment| if start.has_time { start } else { self.on(start.local.date()) };
            starts.extend(property.moments()?.into_iter().map(with_time));
        }
        let instants: BTreeSet<jiff::Timestamp> = removed.iter().filter_map(|moment| self.instant(moment)).collect();
        let days: BTreeSet<Date> =
            removed.iter().filter(|moment| self.instant(moment).is_none()).map(Self::day).collect();
        for start in starts {
            if !days.contains(&start.local.date()) && !self.instant(&start).is_some_and(|at| instants.contains(&at)) {
                self.add_instance(&mut entries, &start)
                    .ok_or_else(|| self.start_property.error("the event ends too late"))?;
            }
        }
        Ok(entries)
    }

    /// The end of an event is exclusive, but an all-day event lasts at least one day.
    fn last_day(&self, first: Date) -> Option<Date> {
        Some(first.checked_add(self.length).ok()?.yesterday().ok()?.max(first))
    }

    fn add_instance(&self, entries: &mut Entries, start: &Moment) -> Option<()> {
        if self.zone.is_none() {
            let first = start.local.date();
            let last = self.last_day(start.local.date())?;
            entries.dates.insert(if first == last { first.to_string() } else { format!("{first}/{last}") });
        } else if !self.length.is_zero() {
            let from = self.zoned(start)?;
            let until = from.checked_add(self.length).ok()?;
            entries.windows.insert((Timestamp::from_jiff(from.timestamp()), Timestamp::from_jiff(until.timestamp())));
        }
        Some(())
    }
}
