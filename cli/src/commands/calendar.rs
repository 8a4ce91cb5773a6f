//! The `calendar` command: named sets of days and windows that limit schedules.

use campanile_client::Client;
use campanile_model::api::CalendarView;
use campanile_model::{CalendarSpec, Code, TimeWindow, Timestamp};
use clap::{Args, Subcommand};

use super::failure::Failure;
use super::output::{Output, json_name, key_values, or_dash, pairs, table};
use super::words;
use campanile_definitions::ical;

#[derive(Debug, Subcommand)]
pub enum Calendar {
    /// Create a calendar, or replace all of it
    #[command(visible_alias = "set")]
    Put(Box<Put>),
    /// Show a calendar
    #[command(visible_alias = "show")]
    Get {
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// List calendars
    List,
    /// Delete a calendar that no task uses
    Delete {
        #[arg(value_name = "NAME")]
        name: String,
    },
}

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("files").args(["ical", "except_ical"]).multiple(true))]
pub struct Put {
    #[arg(value_name = "NAME")]
    name: String,
    /// Days of the week, such as mon-fri or sat,sun
    #[arg(long, alias = "weekday", value_name = "DAYS", value_delimiter = ',')]
    weekdays: Vec<String>,
    /// Days (2026-12-25), ranges of days (2026-12-24/2026-12-31) and days of every year (12-25); repeatable
    #[arg(long, alias = "date", value_name = "DAYS", value_delimiter = ',')]
    dates: Vec<String>,
    /// Take these days out, written like --dates; repeatable
    #[arg(long, alias = "except-date", value_name = "DAYS", value_delimiter = ',')]
    except_dates: Vec<String>,
    /// Limit the days to these hours, such as 09:00-17:00; repeatable
    #[arg(long, value_name = "FROM-UNTIL", value_delimiter = ',')]
    hours: Vec<String>,
    /// Add the time between two RFC 3339 instants; repeatable
    #[arg(long, value_name = "FROM/UNTIL", value_parser = parse_window)]
    window: Vec<TimeWindow>,
    /// Add the events of an iCalendar file, or of standard input (-); repeatable
    #[arg(long, value_name = "FILE")]
    ical: Vec<String>,
    /// Take out the all-day events of an iCalendar file; repeatable
    #[arg(long, value_name = "FILE")]
    except_ical: Vec<String>,
    /// Use only the events whose title contains this text, in any case; repeatable
    #[arg(long, value_name = "TEXT", requires = "files")]
    only_title: Vec<String>,
    /// Leave out the events whose title contains this text, in any case; repeatable
    #[arg(long, value_name = "TEXT", requires = "files")]
    skip_title: Vec<String>,
    /// Leave out the events that cannot be used, such as those with a time among holidays
    #[arg(long)]
    skip_unsupported: bool,
    /// Time zone of the days and hours [default: that of the schedule that uses the calendar]
    #[arg(long, value_name = "ZONE")]
    tz: Option<String>,
    /// Label the calendar; repeatable
    #[arg(long, value_name = "KEY=VALUE", value_parser = words::pair)]
    label: Vec<(String, String)>,
}

impl Calendar {
    pub async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        match self {
            Self::Put(put) => {
                let written = client.put_calendar(&put.name, &put.spec(output)?).await?;
                output.warnings(&written.warnings);
                output.print(&written, |written| format!("{} calendar {}", json_name(written.change), written.name))
            }
            Self::Get { name } => output.print(&client.get_calendar_with_titles(&name).await?, describe),
            Self::List => output.print(client.list_calendars().await?.as_slice(), describe_all),
            Self::Delete { name } => {
                client.delete_calendar(&name).await?;
                output.note(&format!("deleted calendar {name}"));
                Ok(())
            }
        }
    }
}

impl Put {
    fn spec(&self, output: &mut Output) -> Result<CalendarSpec, Failure> {
        let mut spec = CalendarSpec::default();
        spec.time_zone.clone_from(&self.tz);
        spec.weekdays.clone_from(&self.weekdays);
        spec.dates.clone_from(&self.dates);
        spec.except_dates.clone_from(&self.except_dates);
        spec.hours.clone_from(&self.hours);
        spec.windows.clone_from(&self.window);
        spec.labels.extend(self.label.iter().cloned());
        let Self { only_title, skip_title, skip_unsupported, .. } = self;
        let filter = ical::Filter {
            only_title: only_title.clone(),
            skip_title: skip_title.clone(),
            skip_unsupported: *skip_unsupported,
        };
        for (files, except) in [(&self.ical, false), (&self.except_ical, true)] {
            for file in files {
                let text = crate::files::read_argument(file).and_then(|bytes| ical::decode(&bytes));
                let text = text.map_err(|error| Failure::unreadable(file, &error))?;
                let before = spec.clone();
                let skipped = ical::expand(&mut spec, &text, except, &filter)
                    .map_err(|why| Failure::rejected(Code::InvalidField, why).at(file))?;
                output.notes(skipped.note().map(|note| format!("{file}: {note}")).as_slice());
                output.note(&format!("{file}: {}", added(&before, &spec)));
            }
        }
        campanile_server::check_calendar(&self.name, &spec).map_err(|rejection| {
            // The usual hint for this code is about schedules.
            let is_empty = rejection.code == Code::NeverOccurs;
            let failure = Failure::from(rejection);
            if is_empty { failure.with_hint("`campanile calendar put --help` lists the flags") } else { failure }
        })?;
        Ok(spec)
    }
}

/// Describes the entries that a file has added to a calendar.
fn added(before: &CalendarSpec, after: &CalendarSpec) -> String {
    let days = after.dates[before.dates.len()..].iter().chain(&after.except_dates[before.except_dates.len()..]);
    let windows = after.windows[before.windows.len()..].iter().map(|window| window.until.to_string());
    let ends: Vec<String> = days.map(|day| day.rsplit('/').next().unwrap_or(day).to_owned()).chain(windows).collect();
    // An entry of every year, such as 12-25, has no last day.
    let last = ends.iter().filter_map(|end| end.get(.."2026-12-25".len())).max();
    let last = last.map(|last| format!(", the last on {last}")).unwrap_or_default();
    format!("{}{last}", words::plural(ends.len() as u64, "date"))
}

fn parse_window(text: &str) -> Result<TimeWindow, String> {
    let (from, until) = text.split_once('/').ok_or("expected two RFC 3339 instants with a / between them")?;
    let instant = |text: &str| text.parse::<Timestamp>().map_err(|error| error.to_string());
    Ok(TimeWindow { from: instant(from)?, until: instant(until)? })
}

fn describe(calendar: &CalendarView) -> String {
    let spec = &calendar.spec;
    let in_rows = |days: &[String]| {
        let titled = |day: &String| spec.titles.get(day).map_or(day.clone(), |title| format!("{day}  {title}"));
        if days.iter().any(|day| spec.titles.contains_key(day)) {
            return days.iter().map(titled).collect::<Vec<_>>().join("\n");
        }
        days.chunks(6).map(|row| row.join(", ")).collect::<Vec<_>>().join(",\n")
    };
    let windows: Vec<String> = spec.windows.iter().map(|window| format!("{}/{}", window.from, window.until)).collect();
    key_values(vec![
        ("name", calendar.name.clone()),
        ("version", calendar.version.to_string()),
        ("updated", calendar.updated_at.to_string()),
        ("time zone", spec.time_zone.clone().unwrap_or_else(|| "that of each schedule".into())),
        ("weekdays", spec.weekdays.join(", ")),
        ("dates", in_rows(&spec.dates)),
        ("except dates", in_rows(&spec.except_dates)),
        ("hours", spec.hours.join(", ")),
        ("windows", windows.join("\n")),
        ("labels", pairs(&spec.labels, "=")),
    ])
}

fn describe_all(calendars: &[CalendarView]) -> String {
    let joined = |texts: &[String]| or_dash((!texts.is_empty()).then(|| texts.join(",")));
    let rows = calendars.iter().map(|calendar| {
        let spec = &calendar.spec;
        vec![
            calendar.name.clone(),
            or_dash(spec.time_zone.as_ref()),
            joined(&spec.weekdays),
            joined(&spec.hours),
            spec.dates.len().to_string(),
            spec.except_dates.len().to_string(),
            spec.windows.len().to_string(),
            calendar.updated_at.to_string(),
        ]
    });
    table(&["NAME", "ZONE", "WEEKDAYS", "HOURS", "DATES", "EXCEPT", "WINDOWS", "UPDATED"], rows)
}
