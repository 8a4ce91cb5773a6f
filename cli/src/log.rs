//! The log of a node. What one place in the code says over and over is said a few times a minute, and counted from then on:
//! a node that is down would otherwise fill a disk with the complaints of the others.

use std::collections::HashMap;
use std::io::IsTerminal;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use campanile_seam as seam;
use tracing::callsite::Identifier;
use tracing::{Event, Level, Metadata};
use tracing_subscriber::filter::{FilterExt, LevelFilter};
use tracing_subscriber::layer::{Context, Filter, SubscriberExt};
use tracing_subscriber::util::{SubscriberInitExt, TryInitError};
use tracing_subscriber::{EnvFilter, Layer};

use crate::config::LogFormat;

/// Lines that one place may write before it is only counted, until [`EVERY`] has passed.
const LINES: u64 = 20;
const EVERY: Duration = Duration::from_secs(60);

/// The Raft library warns of every heartbeat and every batch that a lost node misses, several times a second. That would
/// bury the line that names the lost node.
fn lines_allowed(place: &Metadata<'_>) -> u64 {
    if *place.level() == Level::WARN && place.target().starts_with("openraft") { 1 } else { LINES }
}

/// What each place in the code has said since it was last looked at. Clones are the same.
#[derive(Clone, Default)]
pub struct Repeats {
    said: Arc<Mutex<HashMap<Identifier, (&'static Metadata<'static>, u64)>>>,
}

impl Repeats {
    fn said(&self) -> MutexGuard<'_, HashMap<Identifier, (&'static Metadata<'static>, u64)>> {
        self.said.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts a line. Whether it is to be written.
    fn admit(&self, metadata: &'static Metadata<'static>) -> bool {
        let mut said = self.said();
        let (_, lines) = said.entry(metadata.callsite()).or_insert((metadata, 0));
        *lines += 1;
        *lines <= lines_allowed(metadata)
    }

    /// Places that said more than was written, and how many lines were left out. All begin anew.
    fn left_out(&self) -> Vec<(&'static Metadata<'static>, u64)> {
        let said = std::mem::take(&mut *self.said());
        let left_out = said.into_values().map(|(place, lines)| (place, lines.saturating_sub(lines_allowed(place))));
        left_out.filter(|(_, lines)| *lines > 0).collect()
    }

    /// Sums up every minute, for as long as the process runs.
    pub async fn sum_up(self) {
        loop {
            seam::clock::sleep(EVERY).await;
            for (place, lines) in self.left_out() {
                let (file, line) = (place.file().unwrap_or_default(), place.line().unwrap_or_default());
                tracing::warn!(lines, of = place.target(), at = %format_args!("{file}:{line}"), "more lines like it were left out");
            }
        }
    }
}

impl<S> Filter<S> for Repeats {
    fn enabled(&self, _: &Metadata<'_>, _: &Context<'_, S>) -> bool {
        true
    }

    fn event_enabled(&self, event: &Event<'_>, _: &Context<'_, S>) -> bool {
        // An operator who asks for more than what is usual wants all of it.
        *event.metadata().level() > Level::INFO || self.admit(event.metadata())
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        // Without a hint of this one, that of the other filter would not count either.
        Some(LevelFilter::TRACE)
    }
}

/// Starts the log. It goes to standard error; standard output is for what was asked for.
pub fn start(filter: EnvFilter, format: LogFormat) -> Result<Repeats, TryInitError> {
    let repeats = Repeats::default();
    let lines = tracing_subscriber::fmt::layer().with_writer(std::io::stderr);
    let written = filter.and(repeats.clone());
    match format {
        LogFormat::Text => {
            let lines = lines.with_ansi(std::io::stderr().is_terminal()).with_filter(written);
            tracing_subscriber::registry().with(lines).try_init()?;
        }
        LogFormat::Json => tracing_subscriber::registry().with(lines.json().with_filter(written)).try_init()?,
    }
    Ok(repeats)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_said_over_and_over_is_counted() {
        let repeats = Repeats::default();
        let layer = tracing_subscriber::fmt::layer().with_test_writer().with_filter(repeats.clone());
        tracing::subscriber::with_default(tracing_subscriber::registry().with(layer), || {
            for _ in 0..LINES + 7 {
                tracing::warn!("node 2 cannot be reached");
            }
            tracing::warn!("something else");
            for _ in 0..4 {
                tracing::warn!(target: "openraft::core", "a heartbeat failed");
            }
            let mut left_out: Vec<_> = repeats.left_out().into_iter().map(|(_, lines)| lines).collect();
            left_out.sort_unstable();
            assert_eq!(left_out, [3, 7]);
            assert!(repeats.left_out().is_empty());
        });
    }
}
