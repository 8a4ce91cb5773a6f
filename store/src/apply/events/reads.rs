//! Records what a source's holder has read, and keeps the messages that it has rejected.
//!
//! A source's messages and its position are written by one command, so neither moves without the other.

use campanile_model::{
    BrokerMessage, CloudEvent, Code, KeptMessage, Late, RejectStreak, RejectedMessage, Rejection, Reply, Rule,
    SourceRead, SourceRow, Timestamp, limits, text,
};
use campanile_seam::sometimes;

use super::intake::Sender;
use crate::apply::context::{Apply, ApplyResult, reject};
use crate::apply::tasks::history::push_bounded;
use crate::error::StoreResult;
use crate::schema;

impl Apply<'_> {
    pub(super) fn record_read(&mut self, namespace: &str, read: &SourceRead) -> ApplyResult {
        let is_current = |row: &SourceRow| {
            row.revision == read.revision && self.cached.shards.shards[usize::from(row.shard().0)] == read.holder
        };
        let Some(mut row) = self.named_row(namespace, &read.name)?.filter(is_current) else {
            sometimes!(SourceReadRefused);
            return reject(Code::LeaseLost, "the source has changed, or has moved to another node");
        };
        match &read.position {
            Err(error) => {
                let since = row.error.map_or(self.time, |(_, since)| since);
                row.error = Some((text::shorten(error.clone(), limits::ERROR_BYTES), since));
                row.details.caught_up_in = None;
            }
            Ok(position) => {
                self.record_messages(namespace, &mut row, read)?;
                row.position = Some(position.clone());
                row.error = None;
                row.revision = self.next_log_position();
                let details = &mut *row.details;
                details.old_topics = Default::default();
                details.seeks = Default::default();
                details.caught_up_in = read.caught_up_in;
                details.warning = read.warning.clone();
                details.client_id = details.client_id.take().or_else(|| read.client_id.clone());
                for gap in &read.gaps {
                    details.gap_count += 1;
                    details.lost += gap.messages.unwrap_or(0);
                    push_bounded(&mut details.gaps, gap.clone(), limits::REJECTS_KEPT);
                }
            }
        }
        schema::set_named_row(self.overlay, namespace, &read.name, Some(&row));
        Ok(Reply::Revision(row.revision))
    }

    fn record_messages(&mut self, namespace: &str, row: &mut SourceRow, read: &SourceRead) -> ApplyResult<()> {
        let records_progress = self.level().has(Rule::SourceProgress);
        let is_late = read.caught_up_in.is_none() || read.caught_up_in != row.details.caught_up_in;
        let source = Some(row.id);
        let now = self.time;
        let sent_at = read.sent_at.iter().copied().chain(std::iter::repeat(None));
        let late =
            |at| (records_progress && is_late).then(|| Late { source, sent: sent_between(at, read.behind_since, now) });
        let events = read
            .messages
            .iter()
            .zip(sent_at)
            .filter_map(|(message, at)| Some((message.as_ref().ok()?, late(at), delivery_of(row, at))));
        let sender = if records_progress { Sender::Source } else { Sender::Caller };
        let mut results = self.accept_events(namespace, events, sender)?.into_iter();
        for number in &read.superseded {
            if let Some(kept) = self.named_row::<KeptMessage>(namespace, &schema::numbered_name(&read.name, *number))? {
                self.remove_message(namespace, &read.name, row, &kept);
                count_replay(row);
            }
        }
        let mut unreadable = read.rejected.iter();
        for message in &read.messages {
            let result = match message {
                Ok(event) => results.next().transpose().map_err(|rejection| (event.id.clone(), rejection)),
                Err(rejected) => Err(rejected.clone()),
            };
            if records_progress {
                row.details.streak.add(result.is_err());
            }
            match result {
                Ok(intake) if intake.is_some_and(|intake| intake.duplicate) => row.duplicates += 1,
                Ok(_) => row.accepted += 1,
                Err((id, rejection)) => {
                    let rejection = self.reject_message(row, id, rejection);
                    let whole =
                        message.as_ref().map_or_else(|_| unreadable.next().cloned(), |event| Some(message_of(event)));
                    if let Some(message) = whole.filter(|_| records_progress) {
                        self.keep_message(namespace, &read.name, row, rejection, message)?;
                    }
                }
            }
        }
        Ok(())
    }

    fn reject_message(&self, row: &mut SourceRow, id: String, rejection: Rejection) -> RejectedMessage {
        sometimes!(MessageRejected);
        let [id, detail] = [id, rejection.message].map(|text| text::shorten(text, limits::REASON_BYTES));
        row.rejected += 1;
        let rejected = RejectedMessage { id, at: self.time, code: rejection.code.to_string(), detail };
        push_bounded(&mut row.rejects, rejected.clone(), limits::REJECTS_KEPT);
        rejected
    }

    /// Keeps a message, at the expense of the oldest if need be. A holder stops before that would lose one.
    fn keep_message(
        &mut self,
        namespace: &str,
        source: &str,
        row: &mut SourceRow,
        rejection: RejectedMessage,
        message: BrokerMessage,
    ) -> StoreResult<()> {
        let counts = &mut row.details.kept;
        let kept = KeptMessage { number: counts.next, rejection, message };
        counts.count += 1;
        counts.next += 1;
        counts.bytes += kept.message.bytes() as u64;
        let row_name = schema::numbered_name(source, kept.number);
        schema::set_named_row(self.overlay, namespace, &row_name, Some(&kept));
        while row.details.kept.count > limits::KEPT_MESSAGES || row.details.kept.bytes > limits::KEPT_MESSAGES_BYTES {
            let oldest = schema::kept_messages(&self.read(), namespace, source, row.details.kept.first).next();
            let Some(oldest) = oldest.transpose()? else { break };
            self.remove_message(namespace, source, row, &oldest);
            row.details.kept.first = oldest.number + 1;
        }
        Ok(())
    }

    fn remove_message(&mut self, namespace: &str, source: &str, row: &mut SourceRow, kept: &KeptMessage) {
        let name = schema::numbered_name(source, kept.number);
        schema::set_named_row::<KeptMessage>(self.overlay, namespace, &name, None);
        row.rejects.retain(|listed| *listed != kept.rejection);
        let counts = &mut row.details.kept;
        counts.count -= 1;
        counts.bytes -= kept.message.bytes() as u64;
        counts.first = if counts.count == 0 { counts.next } else { counts.first };
    }

    /// Replays or purges kept messages, and replies with their number. A source that has stopped then reads on.
    pub(super) fn settle_rejected(
        &mut self,
        namespace: &str,
        source: &str,
        messages: &[(u64, Option<CloudEvent>)],
    ) -> ApplyResult {
        let mut row = self.existing_source(namespace, source)?;
        let mut found = Vec::new();
        for (number, event) in messages {
            let kept = self.named_row::<KeptMessage>(namespace, &schema::numbered_name(source, *number))?;
            found.extend(kept.map(|kept| (kept, event)));
        }
        let now = self.time;
        let late = |kept: &KeptMessage| Late {
            source: None,
            sent: sent_between(kept.message.sent_at, kept.rejection.at, now),
        };
        let events = found.iter().filter_map(|(kept, event)| {
            Some((event.as_ref()?, Some(late(kept)), delivery_of(&row, kept.message.sent_at)))
        });
        let mut results = self.accept_events(namespace, events, Sender::Source)?.into_iter();
        let mut done = 0;
        for (kept, event) in &found {
            match event.as_ref().and_then(|_| results.next()) {
                Some(Err(_)) => continue,
                Some(Ok(intake)) => {
                    *if intake.duplicate { &mut row.duplicates } else { &mut row.accepted } += 1;
                    count_replay(&mut row);
                }
                None => {}
            }
            self.remove_message(namespace, source, &mut row, kept);
            row.details.streak = RejectStreak::default();
            done += 1;
        }
        schema::set_named_row(self.overlay, namespace, source, Some(&row));
        Ok(Reply::Lines { done })
    }
}

/// Tells a stream's message from others with its id. Queues and MQTT store no time, and a seek asks for a repeat.
fn delivery_of(source: &SourceRow, stored_at: Option<Timestamp>) -> Option<u128> {
    let mut bytes = Vec::new();
    campanile_model::codec::encode_body(&(source.id, source.details.seek_count, stored_at?), &mut bytes);
    Some(xxhash_rust::xxh3::xxh3_128(&bytes))
}

/// Counts a rejected message as one that was read again.
fn count_replay(row: &mut SourceRow) {
    row.rejected = row.rejected.saturating_sub(1);
    row.details.kept.replayed += 1;
}

/// Returns the earliest and the latest time at which a message was sent.
fn sent_between(known: Option<Timestamp>, earliest: Timestamp, now: Timestamp) -> (Timestamp, Timestamp) {
    known.map_or((earliest, now), |at| (at.min(now), at.min(now)))
}

/// Returns an event that a quota has refused as a message in structured mode.
fn message_of(event: &CloudEvent) -> BrokerMessage {
    BrokerMessage {
        id: Some(event.id.clone()),
        content_type: Some("application/cloudevents+json".to_owned()),
        body: campanile_model::Json::of(event).map(|json| json.as_str().into()).unwrap_or_default(),
        ..BrokerMessage::default()
    }
}
