//! The logging of nodes and agents, rate-limited per log statement. Lines over the limit are counted instead of
//! written. Otherwise, errors about one node that is down would fill the other nodes' disks.

use std::collections::HashMap;
use std::io::IsTerminal;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use campanile_seam as seam;
use serde::{Deserialize, Serialize};
use tracing::callsite::Identifier;
use tracing::{Event, Level, Metadata};
use tracing_subscriber::filter::{FilterExt, LevelFilter};
use tracing_subscriber::layer::{Context, Filter, SubscriberExt};
use tracing_subscriber::util::{SubscriberInitExt, TryInitError};
use tracing_subscriber::{EnvFilter, Layer, reload};

/// The most lines that one log statement may write per [`WINDOW`].
const LINES_PER_WINDOW: u64 = 20;
const WINDOW: Duration = Duration::from_secs(60);

/// Returns a statement's limit per window. openraft's warnings get one line: it warns about every heartbeat and batch
/// that a lost node misses, which would bury the line that names that node.
fn lines_allowed(callsite: &Metadata<'_>) -> u64 {
    if *callsite.level() == Level::WARN && callsite.target().starts_with("openraft") { 1 } else { LINES_PER_WINDOW }
}

/// Counts the lines of each log statement in the current window. Clones share the counts.
#[derive(Clone, Default)]
pub struct LogLimiter {
    counts: Arc<Mutex<HashMap<Identifier, (&'static Metadata<'static>, u64)>>>,
}

impl LogLimiter {
    fn counts(&self) -> MutexGuard<'_, HashMap<Identifier, (&'static Metadata<'static>, u64)>> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts a line, and returns whether to write it.
    fn admit(&self, metadata: &'static Metadata<'static>) -> bool {
        let mut counts = self.counts();
        let (_, lines) = counts.entry(metadata.callsite()).or_insert((metadata, 0));
        *lines += 1;
        *lines <= lines_allowed(metadata)
    }

    /// Returns the statements that exceeded their limit, each with its number of suppressed lines. Starts a new window.
    fn take_suppressed(&self) -> Vec<(&'static Metadata<'static>, u64)> {
        let counts = std::mem::take(&mut *self.counts());
        let suppressed =
            counts.into_values().map(|(callsite, lines)| (callsite, lines.saturating_sub(lines_allowed(callsite))));
        suppressed.filter(|(_, lines)| *lines > 0).collect()
    }

    /// Logs the number of suppressed lines after each window. Never returns.
    pub async fn report_suppressed(self) {
        loop {
            seam::clock::sleep(WINDOW).await;
            for (callsite, lines) in self.take_suppressed() {
                let file = callsite.file().unwrap_or_default();
                let line = callsite.line().unwrap_or_default();
                tracing::warn!(lines, of = callsite.target(), at = %format_args!("{file}:{line}"), "similar log lines were suppressed");
            }
        }
    }
}

impl<S> Filter<S> for LogLimiter {
    fn enabled(&self, _: &Metadata<'_>, _: &Context<'_, S>) -> bool {
        true
    }

    fn event_enabled(&self, event: &Event<'_>, _: &Context<'_, S>) -> bool {
        // An operator who turns on debug or trace logging wants every line.
        *event.metadata().level() > Level::INFO || self.admit(event.metadata())
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        // Without a hint here, the combined filter would also lose the other filter's hint.
        Some(LevelFilter::TRACE)
    }
}

/// The format of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogFormat {
    /// Human-readable text
    Text,
    /// One JSON object per line
    Json,
}

/// Replaces the filter of the running log.
pub type SetFilter = Box<dyn Fn(EnvFilter)>;

/// Starts logging to standard error. Standard output is reserved for command results.
pub fn start(filter: EnvFilter, format: LogFormat) -> Result<(LogLimiter, SetFilter), TryInitError> {
    let limiter = LogLimiter::default();
    let layer = tracing_subscriber::fmt::layer().with_writer(std::io::stderr);
    let (filter, handle) = reload::Layer::new(filter);
    let combined = filter.and(limiter.clone());
    match format {
        LogFormat::Text => {
            let layer = layer.with_ansi(std::io::stderr().is_terminal()).with_filter(combined);
            tracing_subscriber::registry().with(layer).try_init()?;
        }
        LogFormat::Json => tracing_subscriber::registry().with(layer.json().with_filter(combined)).try_init()?,
    }
    // Reloading fails only once the subscriber is gone, and the global one stays.
    Ok((limiter, Box::new(move |filter| drop(handle.reload(filter)))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_lines_are_suppressed_and_counted() {
        let limiter = LogLimiter::default();
        let layer = tracing_subscriber::fmt::layer().with_test_writer().with_filter(limiter.clone());
        tracing::subscriber::with_default(tracing_subscriber::registry().with(layer), || {
            for _ in 0..LINES_PER_WINDOW + 7 {
                tracing::warn!("node 2 cannot be reached");
            }
            tracing::warn!("something else");
            for _ in 0..4 {
                tracing::warn!(target: "openraft::core", "a heartbeat failed");
            }
            let mut suppressed: Vec<_> = limiter.take_suppressed().into_iter().map(|(_, lines)| lines).collect();
            suppressed.sort_unstable();
            assert_eq!(suppressed, [3, 7]);
            assert!(limiter.take_suppressed().is_empty());
        });
    }
}
