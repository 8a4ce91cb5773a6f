//! Finds the stream of a source, and the place in it at which the source goes on.
//!
//! A position has the time of the message before it. A stream's sequence numbers start again when it is created again,
//! and repeat after it has lost its end, but the times of its messages do neither. Its creation time proves nothing,
//! because a server may rewrite it.

use std::time::{Duration, UNIX_EPOCH};

use async_nats::jetstream::Context;
use async_nats::jetstream::consumer::DeliverPolicy;
use async_nats::jetstream::response::Response;
use async_nats::jetstream::stream::{self, RawMessageErrorKind, Stream};
use campanile_model::{SourcePosition, SourceSpec, SourceStart};
use campanile_seam::broker::{Gap, Subscription};
use serde_json::{Value, json};

use crate::support::{cannot, needs_seek, next_of};

/// Returns the name of the one stream that a source reads.
pub async fn find(context: &Context, source: &SourceSpec) -> Result<String, String> {
    let SourceSpec { stream: None, topic, .. } = source else { return Ok(source.stream.clone().unwrap_or_default()) };
    let response = context.request("STREAM.NAMES", &json!({"subject": topic})).await;
    let names: Value = match response.map_err(cannot("list the JetStream streams"))? {
        Response::Ok(names) => names,
        Response::Err { error } => return Err(cannot("list the JetStream streams")(error)),
    };
    match names["streams"].as_array().into_iter().flatten().filter_map(Value::as_str).collect::<Vec<_>>()[..] {
        [name] => Ok(name.to_owned()),
        [] => Err(format!("no JetStream stream stores the subject {topic:?}; for a mirror, set the source's `stream`")),
        ref several => Err(format!(
            "the subject {topic:?} is stored by the streams {}, and a source reads one; set its `stream`, and add a \
             source for each of the others",
            several.join(", ")
        )),
    }
}

/// Returns whether a pattern selects every message that a stream can have.
pub fn selects_all(pattern: &str, config: &stream::Config) -> bool {
    let is_fed_by_others = config.subjects.is_empty() || config.sources.as_ref().is_some_and(|all| !all.is_empty());
    pattern == ">" || (!is_fed_by_others && config.subjects.iter().all(|subject| covers(pattern, subject)))
}

fn covers(pattern: &str, subject: &str) -> bool {
    let mut pattern = pattern.split('.');
    let mut subject = subject.split('.');
    loop {
        match (pattern.next(), subject.next()) {
            (None, None) | (Some(">"), Some(_)) => return true,
            (Some(wide), Some(narrow)) if wide == narrow || (wide == "*" && narrow != ">") => {}
            _ => return false,
        }
    }
}

/// Returns what a position's `stream` is for a stream.
pub fn identity(info: &stream::Info) -> String {
    format!("{} {}", info.config.name, info.created.unix_timestamp_nanos())
}

pub fn nanos(time: async_nats::datetime::DateTime) -> u64 {
    u64::try_from(time.unix_timestamp_nanos()).unwrap_or_default()
}

/// Where a reader starts.
pub struct Start {
    pub policy: DeliverPolicy,
    /// No message that is to be read is this old.
    pub last: u64,
    /// The stored sequence number, if it still means the same. What is missing from there on is a gap.
    pub continues: Option<u64>,
    pub gap: Option<Gap>,
}

impl Start {
    fn at(sequence: u64, last: u64) -> Self {
        let policy = DeliverPolicy::ByStartSequence { start_sequence: sequence.max(1) };
        Self { policy, last, continues: None, gap: None }
    }

    fn after(last: u64) -> Self {
        let start_time = (UNIX_EPOCH + Duration::from_nanos(last + 1)).into();
        Self { policy: DeliverPolicy::ByStartTime { start_time }, ..Self::at(0, last) }
    }
}

/// Returns the time of a stream's message, if it has that message.
pub async fn time_of(stream: &Stream, sequence: u64) -> Result<Option<u64>, String> {
    let state = &stream.cached_info().state;
    if sequence == state.last_sequence && state.messages > 0 {
        return Ok(Some(nanos(state.last_timestamp)));
    }
    if !(state.first_sequence.max(1)..=state.last_sequence).contains(&sequence) {
        return Ok(None);
    }
    match stream.get_raw_message(sequence).await {
        Ok(message) => Ok(Some(nanos(message.time))),
        Err(error) if error.kind() == RawMessageErrorKind::NoMessageFound => Ok(None),
        Err(error) => Err(cannot("compare the stream with the source's position")(error)),
    }
}

pub async fn start(stream: &Stream, subscription: &Subscription) -> Result<Start, String> {
    let info = stream.cached_info();
    let seek = subscription.seeks.last().copied().unwrap_or_default();
    let state = &info.state;
    if let Some(time) = seek.time {
        let at = u64::try_from(time.as_millis()).unwrap_or_default().saturating_mul(1_000_000);
        let last = at.saturating_sub(1);
        // Messages that come before a time in the future are still read.
        let end = nanos(state.last_timestamp);
        return Ok(if last >= end { Start::at(state.last_sequence + 1, end) } else { Start::after(last) });
    }
    if let Some(next) = seek.next {
        if next > state.last_sequence + 1 {
            return Err(needs_seek(format!("the stream ends at {}, before {next}", state.last_sequence)));
        }
        return at_sequence(stream, next.max(state.first_sequence)).await;
    }
    let mut position = subscription.position.as_ref();
    if let Some(stored) = position.filter(|_| !subscription.old_topics.is_empty()) {
        // The source was edited, and may now read an unrelated stream.
        let mut names = info.config.mirror.iter().map(|origin| &origin.name).chain([&info.config.name]);
        let is_same = names.any(|name| stored.stream.split(' ').next() == Some(name));
        let is_copy = stored.last.is_some() && time_of(stream, next_of(stored).saturating_sub(1)).await? == stored.last;
        position = position.filter(|_| is_same || is_copy);
    }
    match (seek.to, position) {
        (None, Some(position)) => resume(stream, position).await,
        (to, _) if to.unwrap_or(subscription.source.start) == SourceStart::Latest => {
            at_sequence(stream, state.last_sequence + 1).await
        }
        _ => at_sequence(stream, state.first_sequence).await,
    }
}

async fn at_sequence(stream: &Stream, next: u64) -> Result<Start, String> {
    let last = match time_of(stream, next.saturating_sub(1)).await? {
        Some(time) => time,
        None => time_of(stream, next).await?.map_or(0, |time| time - 1),
    };
    Ok(Start::at(next, last))
}

async fn resume(stream: &Stream, position: &SourcePosition) -> Result<Start, String> {
    let info = stream.cached_info();
    let next = next_of(position).max(1);
    let state = &info.state;
    let name = &info.config.name;
    let is_same = position.stream == identity(info);
    let is_in_range = next <= state.last_sequence + 1;
    let continued = |start| Start { continues: Some(next), ..start };
    let Some(last) = position.last else {
        // The position is from below level 17.
        let is_renamed = position.stream.split(' ').next() != Some(name);
        let has_older = state.messages > 0 && state.first_timestamp < info.created && !is_renamed;
        return match () {
            () if is_in_range && (is_same || has_older) => at_sequence(stream, next).await.map(continued),
            () if next == 1 => at_sequence(stream, state.first_sequence).await,
            () => Err(needs_seek(format!("stream {name} may have been created again, or have lost its end"))),
        };
    };
    let is_unchanged = match time_of(stream, next - 1).await? {
        Some(time) => time == last || (last == 0 && is_same),
        // The stream has discarded that message, and has no older ones beyond it.
        None if next <= state.first_sequence => state.messages == 0 || nanos(state.first_timestamp) > last,
        None => is_in_range && is_same && time_of(stream, next).await?.is_none_or(|time| time > last),
    };
    if is_unchanged && is_in_range {
        return Ok(continued(Start::at(next, last)));
    }
    let detail = format!(
        "stream {name} was created again or has lost messages, and what it had after message {} is gone; the source \
         goes on with the messages that are newer than that one",
        next - 1
    );
    let start = if last == 0 { Start::at(state.first_sequence, 0) } else { Start::after(last) };
    Ok(Start { gap: Some((None, detail)), ..start })
}
