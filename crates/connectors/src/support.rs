//! What all clients share.

use std::time::{Duration, Instant};

use campanile_model::{SourcePartition, SourcePosition, with_causes};

/// The name under which brokers list a node's connections.
pub const CLIENT_NAME: &str = "campanile";
/// The messages that a broker may send ahead of their commit.
pub const PREFETCH: u16 = 2000;
/// The header that holds a message's id where the protocol has no field for it.
pub const ID_HEADER: &str = "message-id";

/// Returns a function that describes a library's error as the failure of an action.
pub fn cannot<E: std::error::Error>(action: &str) -> impl Fn(E) -> String {
    move |error| format!("cannot {action}: {}", with_causes(&error))
}

/// Refuses a message for which the server would close the connection, and so fail the other messages on it.
pub fn check_size(bytes: usize, max: usize, setting: &str) -> Result<(), String> {
    if bytes > max {
        return Err(format!("the message has {bytes} bytes with its headers, and the server's {setting} is {max}"));
    }
    Ok(())
}

/// Returns the position of a source with one partition.
pub fn single_partition(stream: String, next: u64, lag: u64) -> SourcePosition {
    SourcePosition { stream, partitions: vec![SourcePartition { id: 0, next, lag }], ..Default::default() }
}

/// Returns an error that stops a source until a person says where it is to go on.
pub fn needs_seek(what: impl std::fmt::Display) -> String {
    format!("{what}, so the source does not know where to go on; choose a place with `campanile source seek`")
}

/// Returns `next` of a position with one partition.
pub fn next_of(position: &SourcePosition) -> u64 {
    position.partitions.first().map_or(0, |partition| partition.next)
}

/// Spaces out the requests that ask a broker for a topic's state.
#[derive(Default)]
pub struct Checks(Option<Instant>);

impl Checks {
    const INTERVAL: Duration = Duration::from_millis(900);

    /// Returns whether it is time for a check, and if so counts it as made.
    pub fn is_due(&mut self) -> bool {
        let is_due = self.0.is_none_or(|last| last.elapsed() >= Self::INTERVAL);
        if is_due {
            self.0 = Some(Instant::now());
        }
        is_due
    }
}
