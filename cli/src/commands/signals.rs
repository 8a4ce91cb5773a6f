//! The signals that stop a long-running command.

use tokio::signal::unix::{SignalKind, signal};

use super::failure::Failure;

/// Installs handlers for SIGINT (Ctrl-C) and SIGTERM, and returns a future that waits for either.
pub fn stop_signal() -> Result<impl Future<Output = ()>, Failure> {
    let listen =
        |kind| signal(kind).map_err(|error| Failure::failed(format!("cannot install signal handlers: {error}")));
    let (mut interrupt, mut terminate) = (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    })
}
