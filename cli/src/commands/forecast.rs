//! The `forecast` command: lists the occurrences of all active tasks that are due next.

use std::cmp::Reverse;

use campanile_client::{Client, ForecastQuery};
use campanile_model::api;
use clap::Args;

use super::failure::Failure;
use super::output::{Output, table};
use super::times::{Clock, Clocks, When};
use super::words::{self, plural};

#[derive(Debug, Args)]
pub struct Forecast {
    /// How far to look ahead, at most 7d: a duration, a date (UTC, included) or an instant
    #[arg(long, visible_alias = "until", value_name = "TIME", default_value = "6h")]
    within: When,
    /// Only tasks with this label; repeatable
    #[arg(long, value_name = "KEY=VALUE", value_parser = words::pair)]
    label: Vec<(String, String)>,
    /// How many occurrences to list, at most 1000; all are counted
    #[arg(long, value_name = "COUNT", default_value_t = 50)]
    limit: usize,
}

impl Forecast {
    pub async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let clock = Clock::utc();
        let until = clock.future(clock.end_of(self.within));
        if until <= clock.now {
            return Err(Failure::usage("the forecast must end in the future"));
        }
        let mut query = ForecastQuery::default();
        query.within = Some(until.since(clock.now));
        query.labels = self.label;
        query.limit = Some(self.limit);
        let forecast = client.forecast(&query).await?;
        let is_text = !output.is_json();
        let tasks = forecast.items.iter().filter(|_| is_text).map(|item| item.task.as_str());
        let clocks = Clocks::read(client, tasks).await;
        output.print(&forecast, |forecast| describe(forecast, &clock, &clocks))
    }
}

fn describe(forecast: &api::Forecast, utc: &Clock, clocks: &Clocks) -> String {
    let mut text = String::new();
    if !forecast.items.is_empty() {
        let rows = forecast.items.iter().map(|item| {
            let clock = clocks.of(&item.task);
            vec![clock.local(item.due_at), item.task.clone(), clock.relative(item.due_at)]
        });
        text = table(&["DUE", "TASK", "WHEN"], rows) + "\n";
    }
    text += &format!("{} due until {}", plural(forecast.total, "occurrence"), utc.show(forecast.until));
    if forecast.total > forecast.items.len() as u64 {
        text += &format!("; the first {} are listed", forecast.items.len());
    }
    let busiest = forecast.minutes.iter().min_by_key(|minute| Reverse(minute.count));
    if let Some(busiest) = busiest.filter(|minute| minute.count > 1) {
        text += &format!("\nbusiest minute: {} at {}", busiest.count, utc.show(busiest.minute));
    }
    if forecast.incomplete {
        text += "\nincomplete: there are too many tasks or occurrences to count; narrow it with --within or --label";
    }
    text
}
