//! Converts a log entry.

use bincode::Decode;
use campanile_model::codec::{self, CodecError};
use campanile_model::{
    AttemptItem, Command, DEFAULT_NAMESPACE, DeleteTask, Entry, FireItem, Idempotency, Millis, Next, NodeId, Outcome,
    OutcomeItem, PauseTask, PreparedPut, PutMode, PutTask, ResumeTask, RunId, ShardId, TaskId, TaskName, TaskSpec,
    TaskStatus, Timestamp, Token, TriggerTask,
};

const NAME: &str = "log entry of format 1";
const VERSION: u8 = 2;

type Moves = Vec<(ShardId, NodeId)>;

#[derive(Decode)]
enum OldCommand {
    PutTask(TaskName, Box<TaskSpec>, PutMode, Option<Idempotency>, Option<OldPrepared>),
    PauseTask(PauseTask),
    ResumeTask(ResumeTask),
    DeleteTask(DeleteTask),
    TriggerTask(TriggerTask),
    CancelRun(RunId),
    Fire(Vec<FireItem>),
    Outcomes(Vec<OldOutcomeItem>),
    Attempts(Vec<AttemptItem>),
    NodeUp(NodeId, u64, Moves),
    NodeLost(NodeId, Moves),
    TrimTimers(Timestamp),
    TrimLedger(TaskId, Timestamp, u32),
    ExpireTask(TaskId, u32),
    NodeRemoved(NodeId),
    ExpireKeys(Timestamp, u32),
    MoveShards(Moves),
}

#[derive(Decode)]
struct OldPrepared(Option<(TaskId, u32)>, bool, Option<Next>, Option<Millis>, u64);

#[derive(Decode)]
struct OldOutcomeItem(RunId, Token, OldOutcome, Option<u16>, String);

#[derive(Decode)]
enum OldOutcome {
    Succeeded,
    RetryAfter(Millis),
    Failed,
    TimedOut,
    Gone,
}

fn outcome(OldOutcomeItem(run, token, result, status, error): OldOutcomeItem) -> OutcomeItem {
    let result = match result {
        OldOutcome::Succeeded => Outcome::Succeeded,
        OldOutcome::RetryAfter(after) => Outcome::Retry { after, timed_out: false },
        OldOutcome::Failed => Outcome::Failed,
        OldOutcome::TimedOut => Outcome::TimedOut,
        OldOutcome::Gone => Outcome::Gone,
    };
    OutcomeItem {
        run,
        token,
        result,
        status: status.map(i32::from),
        error,
        output: None,
        failure: None,
        breaker_delay: None,
    }
}

fn command(old: OldCommand, time: Timestamp) -> Command {
    match old {
        OldCommand::PutTask(task, spec, mode, idempotency, prepared) => {
            let prepared = prepared.map(|OldPrepared(expected, unchanged, next, period, spread)| PreparedPut {
                expected,
                unchanged,
                since: time,
                next,
                period,
                spread,
                ..PreparedPut::default()
            });
            let spec = *spec;
            let begins = TaskStatus::Active;
            let put = PutTask { task, spec, mode, begins, idempotency, prepared, author: None, rollback_of: None };
            Command::PutTask(Box::new(put))
        }
        OldCommand::PauseTask(pause) => Command::PauseTask(pause),
        OldCommand::ResumeTask(resume) => Command::ResumeTask(resume),
        OldCommand::DeleteTask(delete) => Command::DeleteTask(delete),
        OldCommand::TriggerTask(trigger) => Command::TriggerTask(trigger),
        OldCommand::CancelRun(run) => Command::CancelRun { namespace: DEFAULT_NAMESPACE.to_owned(), run },
        OldCommand::Fire(lines) => Command::Fire { lines },
        OldCommand::Outcomes(items) => Command::Outcomes { lines: items.into_iter().map(outcome).collect() },
        OldCommand::Attempts(lines) => Command::Attempts { lines },
        OldCommand::NodeUp(node, incarnation, shards) => Command::NodeUp { node, incarnation, shards },
        OldCommand::NodeLost(node, shards) => Command::NodeLost { node, shards },
        OldCommand::TrimTimers(before) => Command::TrimTimers { before },
        OldCommand::TrimLedger(task, before, max_lines) => Command::TrimLedger { task, before, max_lines },
        OldCommand::ExpireTask(task, max_lines) => Command::ExpireTask { task, max_lines },
        OldCommand::NodeRemoved(node) => Command::NodeRemoved { node },
        OldCommand::ExpireKeys(before, max_keys) => Command::ExpireKeys { before, max_keys },
        OldCommand::MoveShards(shards) => Command::MoveShards { shards },
    }
}

/// Decodes an entry, with its version byte.
pub fn decode_entry(bytes: &[u8]) -> Result<Entry, CodecError> {
    let (&found, body) = bytes.split_first().ok_or(CodecError::Empty { name: NAME })?;
    if found != VERSION {
        return Err(CodecError::Version { name: NAME, found, known: VERSION });
    }
    let (time, commands): (Timestamp, Vec<OldCommand>) = codec::decode_body(NAME, body)?;
    Ok(Entry { time, commands: commands.into_iter().map(|old| command(old, time)).collect() })
}
