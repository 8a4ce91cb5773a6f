//! The journal of a durable function: the steps that a run and its retries have stored.

use std::collections::BTreeSet;

use bincode::{Decode, Encode};

use super::codec::{Versioned, encoded_len, extended_layout};
use crate::{EventKey, Json, Level, RunId, StepState, Timestamp, limits};

/// The label that a run with stored steps requires, and that only `durable` claims have.
pub const DURABLE_LABEL: &str = "durable=";

/// What a run records about its journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct JournalLink {
    pub id: RunId,
    /// The attempts before the one that stored the latest step. They count for nothing.
    pub earlier_attempts: u32,
}

/// The step that has called a run.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct CallLink {
    pub journal: RunId,
    pub position: u32,
    pub run: RunId,
    pub step: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Journal {
    /// The run that has begun it.
    pub id: RunId,
    pub namespace: String,
    /// The newest of its runs, and how many of them retention has kept.
    pub run: RunId,
    pub runs: u32,
    pub rows: u32,
    pub bytes: u64,
    /// The positions of the steps that have not ended: calls, or one sleep or wait.
    pub open: BTreeSet<u32>,
    /// The positions of the calls that a retry must continue. See [`JournalRow::is_partial`].
    pub partial: BTreeSet<u32>,
    /// How many steps have had an effect. See [`JournalRow::has_effect`].
    pub effects: u32,
    pub in_doubt: u32,
    pub early_signals: u32,
    /// What is left to do after its run has ended, and when.
    pub cleanup: Option<(JournalCleanup, Timestamp)>,
    /// The position of the row that a worker has changed last.
    pub last_step: Option<u32>,
    /// The names of the signals that have a queue.
    pub queues: BTreeSet<String>,
    /// The positions of the messages that no wait has taken.
    pub queued: BTreeSet<u32>,
}

extended_layout! {
    Journal,
    [id, namespace, run, runs, rows, bytes, open, partial, effects, in_doubt, early_signals, cleanup],
    [last_step, queues, queued]
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum JournalCleanup {
    /// Cancels the open steps from a position on. Their runs get until `by` to end.
    Stop { from: u32, by: Timestamp },
    /// Removes the rows, last first.
    Remove { task_expires: bool },
}

impl Versioned for Journal {
    const NAME: &'static str = "journal";
}

impl Journal {
    /// Returns whether it has reached this multiple of a limit.
    pub fn has_reached(&self, times: u32, level: Level) -> bool {
        self.rows >= times * limits::JOURNAL_ROWS || self.bytes >= u64::from(times) * level.journal_bytes()
    }

    pub fn is_being_removed(&self) -> bool {
        matches!(self.cleanup, Some((JournalCleanup::Remove { .. }, _)))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum JournalKind {
    Run,
    Sleep,
    Wait,
    Call,
    /// No step, but a signal in a queue. Its row stays when a wait has taken it, so that a repeat is known.
    Message,
}

/// One step or message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournalRow {
    /// Rows are numbered in the order of their first writes.
    pub position: u32,
    pub name: String,
    /// Empty for a signal that no run has waited for.
    pub key: String,
    pub kind: JournalKind,
    /// `Running` while it is open, and `Waiting` for a signal that has come early.
    pub state: StepState,
    /// The run that has started it last.
    pub run: RunId,
    pub output: Option<Json>,
    pub error: String,
    /// The function has gone on after its failure.
    pub is_handled: bool,
    pub is_in_doubt: bool,
    pub child: Option<RunId>,
    /// The call has failed, but its run has steps or parts, of which some may be made.
    pub is_partial: bool,
    pub started_at: Timestamp,
    pub finished_at: Option<Timestamp>,
    pub until: Option<Timestamp>,
    pub prompt: Option<String>,
    pub data: Option<Json>,
    pub answer: Option<SignalAnswer>,
    pub rejected_before: Option<String>,
    /// The queue that a wait listens to, or that a message is in.
    pub queue: Option<String>,
}

extended_layout! {
    JournalRow,
    [
        position, name, key, kind, state, run, output, error, is_handled, is_in_doubt, child, is_partial, started_at,
        finished_at, until, prompt, data, answer, rejected_before,
    ],
    [queue]
}

/// A signal or a rejection, as its sender has given it.
#[derive(Clone, Copy, Debug)]
pub struct SentSignal<'s> {
    /// The name of a step or of a queue.
    pub name: &'s str,
    /// Tells a message from an equal one.
    pub key: Option<&'s str>,
    /// The output and the comment, or the reason of a rejection.
    pub answer: Result<(Option<&'s Json>, &'s str), &'s str>,
}

impl SentSignal<'_> {
    /// Returns the name of its row in a queue, which a repeat shares. No step's name has a line break.
    ///
    /// The retry `run` asks again after a rejection, so the same rejection is new there.
    pub fn message_name(&self, run: RunId) -> String {
        match (self.key, self.answer) {
            (Some(key), _) => format!("{}\nkey {key}", self.name),
            (None, Ok((output, _))) => format!("{}\noutput {:x}", self.name, EventKey::of(output).0),
            (None, Err(reason)) => {
                let reason = EventKey::of(Some(&Json::from_value(&reason.into())));
                format!("{}\nrejection {run} {:x}", self.name, reason.0)
            }
        }
    }

    /// Returns whether a row has this signal already.
    pub fn repeats(&self, row: &JournalRow) -> bool {
        match (&row.answer, self.answer) {
            (None, _) => false,
            (Some(given), Err(_)) => given.is_rejection,
            (Some(given), Ok((output, comment))) => {
                let has_same_output = EventKey::of(row.output.as_ref()) == EventKey::of(output);
                !given.is_rejection && has_same_output && (comment.is_empty() || comment == given.text)
            }
        }
    }
}

/// A signal without its output, or a rejection.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SignalAnswer {
    /// Empty without authentication.
    pub by: String,
    pub is_rejection: bool,
    /// The comment or the reason.
    pub text: String,
}

impl Versioned for JournalRow {
    const NAME: &'static str = "journal row";
}

impl JournalRow {
    /// Creates an open step without a key.
    pub fn new(position: u32, name: &str, kind: JournalKind, run: RunId, now: Timestamp) -> Self {
        Self {
            position,
            name: name.to_owned(),
            key: String::new(),
            kind,
            state: StepState::Running,
            run,
            output: None,
            error: String::new(),
            is_handled: false,
            is_in_doubt: false,
            child: None,
            is_partial: false,
            started_at: now,
            finished_at: None,
            until: None,
            prompt: None,
            data: None,
            answer: None,
            rejected_before: None,
            queue: None,
        }
    }

    pub fn ended(self, state: StepState, error: impl Into<String>, now: Timestamp) -> Self {
        Self { state, error: error.into(), finished_at: Some(now), ..self }
    }

    /// Returns whether every later attempt and retry gets this result.
    pub fn is_final(&self) -> bool {
        self.state == StepState::Succeeded || self.is_handled
    }

    /// Returns whether it is a body or a call that has succeeded.
    pub fn has_effect(&self) -> bool {
        self.state == StepState::Succeeded && matches!(self.kind, JournalKind::Run | JournalKind::Call)
    }

    pub fn is_open(&self) -> bool {
        self.state == StepState::Running
    }

    pub fn is_early_signal(&self) -> bool {
        self.state == StepState::Waiting
    }

    pub fn is_message(&self) -> bool {
        self.kind == JournalKind::Message
    }

    pub fn awaits_signal(&self) -> bool {
        self.is_open() && self.kind == JournalKind::Wait
    }

    /// Returns the row without what the function or a person has given it.
    pub fn erased(&self) -> Self {
        let answer = self.answer.clone().map(|answer| SignalAnswer { text: String::new(), ..answer });
        Self {
            output: None,
            error: String::new(),
            prompt: None,
            data: None,
            answer,
            rejected_before: None,
            ..self.clone()
        }
    }

    pub fn bytes(&self) -> u64 {
        encoded_len(&[self]) as u64
    }
}
