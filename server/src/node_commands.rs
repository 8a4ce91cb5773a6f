//! A pattern for matches over commands. Such matches have no wildcard arm, so that a new command forces a decision in
//! each of them.

/// Matches the commands that only nodes create. They need no permission or preparation. The commands in a group are
/// checked one by one.
macro_rules! node_commands {
    () => {
        Command::Fire { .. }
            | Command::Outcomes { .. }
            | Command::Attempts { .. }
            | Command::NodeUp { .. }
            | Command::NodeLost { .. }
            | Command::TrimTimers { .. }
            | Command::TrimLedger { .. }
            | Command::ExpireTask { .. }
            | Command::NodeRemoved { .. }
            | Command::ExpireKeys { .. }
            | Command::MoveShards { .. }
            | Command::RaiseLevel { .. }
            | Command::PostponeTimer { .. }
            | Command::FinishNamespace { .. }
            | Command::HearWorkers { .. }
            | Command::ForgetWorkers { .. }
            | Command::UseTokens { .. }
            | Command::Audit { .. }
            | Command::TrimAudit { .. }
            | Command::SealTask { .. }
            | Command::Evaluations { .. }
            | Command::RearmTasks { .. }
            | Command::AdvanceBackfill { .. }
            | Command::IndexRuns { .. }
            | Command::ContinueDeletion { .. }
            | Command::CompactLedger { .. }
            | Command::StartDelayed { .. }
            | Command::EventStep { .. }
            | Command::ClusterStep(_)
            | Command::Group { .. }
    };
}

pub(crate) use node_commands;
