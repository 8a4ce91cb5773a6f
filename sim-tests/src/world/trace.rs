//! Hashes the trace of a simulation, so that two runs of a seed can be compared.

use xxhash_rust::xxh3::Xxh3;

use crate::history::Timed;

/// Hashes every event with its time in microseconds, and the number of packets.
pub fn trace_hash(events: &[Timed], messages: u64) -> u64 {
    let mut hasher = Xxh3::new();
    for event in events {
        hasher.update(&serde_json::to_vec(event).expect("events always serialize to JSON"));
    }
    hasher.update(&messages.to_be_bytes());
    hasher.digest()
}
