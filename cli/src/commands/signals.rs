//! The signals that stop a long-running command.

use futures::future::select_all;
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::failure::Failure;

/// Installs handlers for SIGINT (Ctrl-C) and SIGTERM, and returns a future that waits for either.
pub fn stop_signal() -> Result<impl Future<Output = ()>, Failure> {
    any_signal(vec![SignalKind::interrupt(), SignalKind::terminate()])
}

/// Like [`stop_signal`], for a command that must also clean up when its terminal is closed.
pub fn stop_or_hangup_signal() -> Result<impl Future<Output = ()>, Failure> {
    any_signal(vec![SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()])
}

/// Keeps SIGHUP from ending the process, and returns the stream of these signals.
pub fn hangups() -> Result<Signal, Failure> {
    install(SignalKind::hangup())
}

fn install(kind: SignalKind) -> Result<Signal, Failure> {
    signal(kind).map_err(|error| Failure::failed(format!("cannot install signal handlers: {error}")))
}

fn any_signal(kinds: Vec<SignalKind>) -> Result<impl Future<Output = ()>, Failure> {
    let mut signals = kinds.into_iter().map(install).collect::<Result<Vec<_>, _>>()?;
    Ok(async move {
        select_all(signals.iter_mut().map(|signal| Box::pin(signal.recv()))).await;
    })
}
