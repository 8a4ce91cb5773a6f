//! Splits an iCalendar file into events and their properties, and parses dates, times and zones.

use std::collections::BTreeMap;

use campanile_model::limits;
use campanile_timer::zone;
use jiff::civil::{Date, DateTime, Time};
use jiff::tz::TimeZone;

/// One unfolded line, such as `DTSTART;TZID=Europe/Berlin:20261224T120000`.
#[derive(Debug)]
pub struct Property {
    line: usize,
    /// In upper case.
    name: String,
    parameters: Vec<(String, String)>,
    pub value: String,
    /// The zone that the file's `VTIMEZONE` gives its `TZID`.
    defined_zone: Option<TimeZone>,
}

/// The properties of a `VEVENT` or another component, starting with its `BEGIN`, without those of nested ones.
#[derive(Debug)]
pub struct Event(Vec<Property>);

#[derive(Debug, Default)]
pub struct File {
    pub events: Vec<Event>,
    /// `X-WR-TIMEZONE`, in which Google and Apple name the calendar's zone.
    pub zone: Option<TimeZone>,
}

/// A day, or a time on a day.
#[derive(Clone, Debug)]
pub struct Moment {
    pub local: DateTime,
    pub has_time: bool,
    pub zone: Option<TimeZone>,
}

/// Parses a file. `zone_of` builds a time zone from the parts of a `VTIMEZONE`.
pub fn parse(text: &str, zone_of: fn(&[Event]) -> Option<TimeZone>) -> Result<File, String> {
    let lines = unfold(text);
    if !lines.first().is_some_and(|(_, text)| text.trim().eq_ignore_ascii_case("BEGIN:VCALENDAR")) {
        return Err("line 1: this is not an iCalendar file, which starts with BEGIN:VCALENDAR".into());
    }
    let mut file = File::default();
    // The components that have begun and not ended, each with its properties.
    let mut open: Vec<Vec<Property>> = Vec::new();
    let mut zones = BTreeMap::new();
    let mut observances = Vec::new();
    for (line, text) in lines {
        let property = Property::parse(line, text.trim())?;
        match property.name.as_str() {
            "BEGIN" => open.push(vec![property]),
            "END" => match open.pop() {
                Some(properties) if !properties[0].is(&property.value) => {
                    return Err(properties[0].error(&format!("{} has no END", properties[0].value)));
                }
                Some(properties) if property.is("STANDARD") || property.is("DAYLIGHT") => {
                    observances.push(Event(properties));
                }
                Some(properties) if property.is("VTIMEZONE") => {
                    let name = Event(properties).get("TZID").map(|name| name.value.replace('\\', ""));
                    zones.extend(name.zip(zone_of(&std::mem::take(&mut observances))));
                }
                Some(properties) => file.events.extend(property.is("VEVENT").then_some(Event(properties))),
                None => return Err(property.error(&format!("{} has no BEGIN", property.value))),
            },
            "X-WR-TIMEZONE" => file.zone = find_zone(&property.value),
            _ => match open.last_mut() {
                Some(properties) => properties.push(property),
                None => return Err(property.error("it comes after END:VCALENDAR")),
            },
        }
    }
    for property in file.events.iter_mut().flat_map(|event| &mut event.0) {
        property.defined_zone = property.parameter("TZID").and_then(|name| zones.get(name)).cloned();
    }
    match open.last() {
        Some(properties) => {
            Err(properties[0].error(&format!("{} has no END; the file is cut off", properties[0].value)))
        }
        None => Ok(file),
    }
}

/// Joins each line that starts with a space or a tab to the one before it. Returns the lines with their numbers.
fn unfold(text: &str) -> Vec<(usize, String)> {
    let mut lines: Vec<(usize, String)> = Vec::new();
    for (number, line) in (1..).zip(text.lines().flat_map(|line| line.split('\r'))) {
        match (line.strip_prefix([' ', '\t']), lines.last_mut()) {
            (Some(rest), Some((_, previous))) => previous.push_str(rest),
            _ if line.trim().is_empty() => {}
            _ => lines.push((number, line.to_owned())),
        }
    }
    lines
}

/// Splits a text at a separator, except between double quotes.
fn split_unquoted(text: &str, separator: char) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    text.split(move |letter: char| {
        is_quoted ^= letter == '"';
        letter == separator && !is_quoted
    })
}

impl Event {
    pub fn begin(&self) -> &Property {
        &self.0[0]
    }

    pub fn all(&self, name: &'static str) -> impl Iterator<Item = &Property> {
        self.0.iter().filter(move |property| property.name == name)
    }

    pub fn get(&self, name: &'static str) -> Option<&Property> {
        self.all(name).next()
    }

    /// Returns the `SUMMARY`, on one line and cut to the length of a title.
    pub fn title(&self) -> String {
        let escaped = self.get("SUMMARY").map_or("", |summary| &summary.value);
        let unescape = |part: &str| part.replace("\\n", " ").replace("\\N", " ").replace('\\', "");
        let title = escaped.split("\\\\").map(unescape).collect::<Vec<_>>().join("\\");
        title[..title.floor_char_boundary(limits::CALENDAR_TITLE_BYTES)].to_owned()
    }
}

impl Property {
    fn parse(line: usize, text: &str) -> Result<Self, String> {
        let head = split_unquoted(text, ':').next().unwrap_or_default();
        let Some(value) = text.get(head.len() + 1..) else {
            return Err(format!("line {line}: expected NAME:VALUE; a line that continues another starts with a space"));
        };
        let mut parts = split_unquoted(head, ';');
        let name = parts.next().unwrap_or_default().trim().to_ascii_uppercase();
        let parameters = parts
            .filter_map(|part| part.split_once('='))
            .map(|(name, value)| (name.to_ascii_uppercase(), value.trim_matches('"').to_owned()))
            .collect();
        Ok(Self { line, name, parameters, value: value.trim().to_owned(), defined_zone: None })
    }

    pub fn is(&self, value: &str) -> bool {
        self.value.eq_ignore_ascii_case(value)
    }

    pub fn parameter(&self, name: &str) -> Option<&str> {
        self.parameters.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    pub fn error(&self, why: &str) -> String {
        format!("line {}: {}: {why}", self.line, self.name)
    }

    /// Parses the property's value, or a part of it, as a day or a time.
    pub fn moment(&self, text: &str) -> Result<Moment, String> {
        let mut moment = Moment::parse(text.trim()).ok_or_else(|| {
            self.error(&format!("{text:?} is not a day such as 20261225 or a time such as 20261225T090000Z"))
        })?;
        if let Some(name) = self.parameter("TZID").filter(|_| moment.has_time && moment.zone.is_none()) {
            let why = format!("the time zone {name:?} is unknown; replace it with an IANA name such as Europe/Berlin");
            moment.zone = Some(find_zone(name).or_else(|| self.defined_zone.clone()).ok_or_else(|| self.error(&why))?);
        }
        Ok(moment)
    }

    pub fn moments(&self) -> Result<Vec<Moment>, String> {
        self.value.split(',').map(|text| self.moment(text)).collect()
    }
}

impl Moment {
    pub fn parse(text: &str) -> Option<Self> {
        let (text, zone) = text.strip_suffix(['Z', 'z']).map_or((text, None), |text| (text, Some(TimeZone::UTC)));
        let (day, time) = text.split_once(['T', 't']).map_or((text, None), |(day, time)| (day, Some(time)));
        let day: Date = day.parse().ok()?;
        // jiff would ignore an offset, which iCalendar does not have.
        let is_plain = |time: &&str| time.bytes().all(|byte| byte.is_ascii_digit() || byte == b':');
        let clock: Time = format!("T{}", Some(time.unwrap_or("000000")).filter(is_plain)?).parse().ok()?;
        Some(Self { local: day.to_datetime(clock), has_time: time.is_some(), zone })
    }
}

/// Finds a zone by its IANA name or its Windows name. The name may have a prefix, as in
/// `/mozilla.org/20050126_1/Europe/Berlin`.
fn find_zone(name: &str) -> Option<TimeZone> {
    let mut windows_names = include_str!("windows_zones.txt").lines().filter_map(|line| line.split_once('='));
    let mut names = vec![name];
    names.extend(name.match_indices('/').map(|(slash, _)| &name[slash + 1..]));
    let known = windows_names.find(|(windows, _)| names.iter().any(|name| windows.eq_ignore_ascii_case(name)));
    names.extend(known.map(|(_, iana)| iana));
    names.into_iter().find_map(|name| zone::find(name).ok())
}
