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

/// Lines that one place may write before it is only counted, until [`WINDOW`] has passed.
const LINES_PER_WINDOW: u64 = 20;
const WINDOW: Duration = Duration::from_secs(60);

/// The Raft library warns of every heartbeat and every batch that a lost node misses, several times a second. That would
/// bury the line that names the lost node.
fn lines_allowed(callsite: &Metadata<'_>) -> u64 {
    if *callsite.level() == Level::WARN && callsite.target().starts_with("openraft") { 1 } else { LINES_PER_WINDOW }
}

/// What each place in the code has said since it was last looked at. Clones are the same.
#[derive(Clone, Default)]
pub struct LogLimiter {
    counts: Arc<Mutex<HashMap<Identifier, (&'static Metadata<'static>, u64)>>>,
}

impl LogLimiter {
    fn counts(&self) -> MutexGuard<'_, HashMap<Identifier, (&'static Metadata<'static>, u64)>> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts a line. Whether it is to be written.
    fn admit(&self, metadata: &'static Metadata<'static>) -> bool {
        let mut counts = self.counts();
        let (_, lines) = counts.entry(metadata.callsite()).or_insert((metadata, 0));
        *lines += 1;
        *lines <= lines_allowed(metadata)
    }

    /// Places that said more than was written, and how many lines were left out. All begin anew.
    fn take_suppressed(&self) -> Vec<(&'static Metadata<'static>, u64)> {
        let counts = std::mem::take(&mut *self.counts());
        let suppressed =
            counts.into_values().map(|(callsite, lines)| (callsite, lines.saturating_sub(lines_allowed(callsite))));
        suppressed.filter(|(_, lines)| *lines > 0).collect()
    }

    /// Sums up every minute, for as long as the process runs.
    pub async fn report_suppressed(self) {
        loop {
            seam::clock::sleep(WINDOW).await;
            for (callsite, lines) in self.take_suppressed() {
                let (file, line) = (callsite.file().unwrap_or_default(), callsite.line().unwrap_or_default());
                tracing::warn!(lines, of = callsite.target(), at = %format_args!("{file}:{line}"), "more lines like it were left out");
            }
        }
    }
}

impl<S> Filter<S> for LogLimiter {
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
pub fn start(filter: EnvFilter, format: LogFormat) -> Result<LogLimiter, TryInitError> {
    let limiter = LogLimiter::default();
    let layer = tracing_subscriber::fmt::layer().with_writer(std::io::stderr);
    let combined = filter.and(limiter.clone());
    match format {
        LogFormat::Text => {
            let layer = layer.with_ansi(std::io::stderr().is_terminal()).with_filter(combined);
            tracing_subscriber::registry().with(layer).try_init()?;
        }
        LogFormat::Json => tracing_subscriber::registry().with(layer.json().with_filter(combined)).try_init()?,
    }
    Ok(limiter)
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
