//! Builds a time zone from a `VTIMEZONE`, for a `TZID` that is no known name.

use jiff::tz::TimeZone;

use super::rule::WEEKDAYS;
use super::syntax::{Event, Moment};

/// Takes the `STANDARD` and `DAYLIGHT` of a zone that has one offset, or two that alternate each year, as Exchange
/// writes them. Returns `None` for a longer history.
pub fn of_observances(observances: &[Event]) -> Option<TimeZone> {
    let posix = match observances {
        [only] => format!("STD{}", offset(only)?),
        [first, second] if offset(first)? == offset(second)? => format!("STD{}", offset(first)?),
        [standard, daylight] | [daylight, standard] if daylight.begin().is("DAYLIGHT") => {
            format!("STD{}DST{},{},{}", offset(standard)?, offset(daylight)?, start(daylight)?, start(standard)?)
        }
        _ => return None,
    };
    TimeZone::posix(&posix).ok()
}

/// Returns an offset as POSIX writes it, which is positive west of Greenwich.
fn offset(observance: &Event) -> Option<String> {
    let text = &observance.get("TZOFFSETTO")?.value;
    let sign = if text.starts_with('-') { "" } else { "-" };
    Some(format!("{sign}{}:{}", text.get(1..3)?, text.get(3..5)?))
}

/// Returns the yearly start as POSIX writes it, such as `M3.5.0/02:00:00` for the last Sunday of March.
fn start(observance: &Event) -> Option<String> {
    let rule = observance.get("RRULE")?.value.to_ascii_uppercase();
    let part = |name: &str| rule.split(';').find_map(|part| part.strip_prefix(name));
    let day = part("BYDAY=").filter(|_| part("UNTIL=").is_none())?;
    let from_monday = WEEKDAYS.iter().position(|name| day.ends_with(name))?;
    let week = match day[..day.len() - 2].parse().ok()? {
        -1 => 5,
        week @ 1..=4 => week,
        _ => return None,
    };
    let time = Moment::parse(&observance.get("DTSTART")?.value)?.local.time();
    Some(format!("M{}.{week}.{}/{time}", part("BYMONTH=")?, (from_monday + 1) % 7))
}

#[cfg(test)]
mod tests {
    use campanile_model::CalendarSpec;

    use crate::ical::{Filter, expand};

    #[test]
    fn an_unknown_zone_is_read_from_the_file() {
        let event = |day: &str| {
            let zone = "TZID=\"(UTC+01:00) Amsterdam, Berlin\"";
            format!("BEGIN:VEVENT\nDTSTART;{zone}:{day}T090000\nDURATION:PT1H\nEND:VEVENT\n")
        };
        let text = format!(
            "BEGIN:VCALENDAR\n{}{}BEGIN:VTIMEZONE\nTZID:(UTC+01:00) Amsterdam\\, Berlin\n\
             BEGIN:STANDARD\nDTSTART:16010101T030000\nTZOFFSETFROM:+0200\nTZOFFSETTO:+0100\n\
             RRULE:FREQ=YEARLY;INTERVAL=1;BYDAY=-1SU;BYMONTH=10\nEND:STANDARD\n\
             BEGIN:DAYLIGHT\nDTSTART:16010101T020000\nTZOFFSETFROM:+0100\nTZOFFSETTO:+0200\n\
             RRULE:FREQ=YEARLY;INTERVAL=1;BYDAY=-1SU;BYMONTH=3\nEND:DAYLIGHT\nEND:VTIMEZONE\nEND:VCALENDAR\n",
            event("20270327"),
            event("20270328")
        );
        let mut calendar = CalendarSpec::default();
        expand(&mut calendar, &text, false, &Filter::default()).unwrap();
        let starts: Vec<String> = calendar.windows.iter().map(|window| window.from.to_string()).collect();
        assert_eq!(starts, ["2027-03-27T08:00:00.000Z", "2027-03-28T07:00:00.000Z"]);
    }
}
