//! The signals that stop a long-running command.

use futures::future::select_all;
use tokio::signal::unix::{SignalKind, signal};

use super::failure::Failure;

/// Installs handlers for SIGINT (Ctrl-C) and SIGTERM, and returns a future that waits for either.
pub fn stop_signal() -> Result<impl Future<Output = ()>, Failure> {
    any_signal(vec![SignalKind::interrupt(), SignalKind::terminate()])
}

/// Like [`stop_signal`], for a command that must also clean up when its terminal is closed.
pub fn stop_or_hangup_signal() -> Result<impl Future<Output = ()>, Failure> {
    any_signal(vec![SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()])
}

fn any_signal(kinds: Vec<SignalKind>) -> Result<impl Future<Output = ()>, Failure> {
    let signals = kinds.into_iter().map(signal).collect::<Result<Vec<_>, _>>();
    let mut signals = signals.map_err(|error| Failure::failed(format!("cannot install signal handlers: {error}")))?;
    Ok(async move {
        select_all(signals.iter_mut().map(|signal| Box::pin(signal.recv()))).await;
    })
}
