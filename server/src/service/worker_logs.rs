//! Receives and serves the logs of workers' attempts.
//!
//! Lines stay on whichever node received them, and never enter the Raft log. A reader asks all nodes, and merges their
//! lines by the numbers that the worker gave them.

use std::collections::BTreeMap;
use std::time::Duration;

use campanile_model::api::{AppendLogsRequest, AppendedLines, LINES_PER_START, LogsAppended, RunLines, RunLog};
use campanile_model::{
    AttemptRecord, AttemptResult, Code, Millis, NodeId, QueueStage, Rejection, Run, RunId, Timestamp, limits,
};
use campanile_runner::Stream;
use campanile_seam as seam;
use futures::future::join_all;

use super::field_checks::{check_count, check_worker};
use super::leases::is_held_by_other;
use super::{Consistency, Principal, Service, ServiceError, ServiceResult, check_namespace, op};
use crate::executor::output::Chunk;

/// How often a waiting reader looks for new lines.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A node that takes longer to return its lines counts as unreachable.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// An attempt's number, and the number in its log of the worker's line 0.
type Position = (u32, u64);

impl Service {
    /// Adds lines to the logs of a worker's attempts, with a response for each.
    pub async fn append_logs(
        &self,
        by: &Principal,
        namespace: &str,
        AppendLogsRequest { worker, runs, .. }: AppendLogsRequest,
    ) -> ServiceResult<LogsAppended> {
        self.authorize(&op::APPEND_LOGS, by, Some(namespace)).await?;
        check_worker(&worker)?;
        check_count("runs", runs.len(), limits::CLAIM_RUNS as usize)?;
        if !self.logs.has_room() {
            return Err(ServiceError::new(Code::Overloaded, "this node cannot write logs as fast as they arrive"));
        }
        let locate = || -> ServiceResult<Vec<_>> {
            runs.iter().map(|item| self.log_position(by, namespace, &worker, item)).collect()
        };
        let mut positions = locate()?;
        if positions.is_empty() || positions.iter().any(Result::is_err) {
            // This node may be behind.
            self.barrier(Consistency::Linearizable).await?;
            check_namespace(&self.view(), namespace)?;
            positions = locate()?;
        }
        let mut response = LogsAppended::default();
        for (RunLines { run, lines, .. }, position) in runs.into_iter().zip(positions) {
            if let Ok((attempt, first)) = position {
                let chunks = lines.into_iter().map(|line| Chunk {
                    number: first + line.number,
                    stream: if line.error { Stream::Error } else { Stream::Output },
                    bytes: line.text.into_bytes(),
                });
                self.logs.append((run, attempt), chunks);
            }
            response.runs.push(AppendedLines::new(run, position.err()));
        }
        Ok(response)
    }

    /// Returns, from local state, where an item's lines belong or why they are rejected.
    fn log_position(
        &self,
        by: &Principal,
        namespace: &str,
        worker: &str,
        item: &RunLines,
    ) -> ServiceResult<Result<Position, Rejection>> {
        if let Some(ServiceError(forbidden)) = self.forbidden(by, namespace, item.run)? {
            return Ok(Err(forbidden));
        }
        if let Err(invalid) = check_lines(item) {
            return Ok(Err(invalid));
        }
        let position = self.view().run(item.run)?.and_then(|run| {
            let route = &run.work.as_ref()?.route;
            let is_latest = route.namespace == namespace
                && !route.queue.starts_with('@')
                && run.token == item.token
                && !is_held_by_other(&run, item.token, worker);
            let ended = run.attempts.last().filter(|last| last.token == item.token);
            let ended =
                ended.filter(|last| self.clock.now().since(last_output_at(&run, last, worker)) < limits::LOG_LATE);
            let attempt = run.lease().map(|_| run.attempt).or(ended.map(|last| last.number)).filter(|_| is_latest)?;
            Some((attempt, u64::from(run.details.restarts_of(attempt)) * LINES_PER_START))
        });
        Ok(position.ok_or_else(|| {
            Rejection::new(Code::LeaseLost, "the lines were not stored, because this worker does not hold the attempt")
        }))
    }

    /// Reads the log of a worker's attempt. Waits up to `wait` for a line from `from` on.
    pub(super) async fn worker_log(&self, run: RunId, attempt: u32, from: u64, wait: Millis) -> ServiceResult<RunLog> {
        let until = self.clock.instant() + wait.to_std();
        loop {
            // Workers send their last lines before their result, so this is read first.
            let ended = self.view().run(run)?.is_none_or(|row| {
                row.state.is_finished() || row.attempts.iter().any(|record| record.number >= attempt)
            });
            let mut log = self.gather_lines(run, attempt, from).await?;
            if log.next - from != log.items.len() as u64 {
                // A missing line may have reached its node after that was asked, but before a later line was sent.
                let next = log.next;
                log = RunLog { next, ..self.gather_lines(run, attempt, from).await? };
                log.items.retain(|line| line.number < next);
            }
            let left = until.saturating_duration_since(self.clock.instant());
            if ended || left.is_zero() || !log.items.is_empty() {
                return Ok(RunLog { ended, ..log });
            }
            if seam::timeout(left.min(POLL_INTERVAL), self.logs.closed()).await.is_some() {
                return Err(ServiceError::new(Code::ShuttingDown, "this node is shutting down"));
            }
        }
    }

    /// Merges the lines that all nodes have.
    async fn gather_lines(&self, run: RunId, attempt: u32, from: u64) -> ServiceResult<RunLog> {
        let known = self.view().nodes()?;
        let is_down = |id: NodeId| id != self.node && known.iter().any(|node| node.id == id && !node.up);
        let members: Vec<NodeId> = self.replica.status().nodes.iter().map(|member| member.id).collect();
        let ask = |node: NodeId| async move {
            let asking = seam::timeout(NODE_TIMEOUT, self.log_on(node, run, attempt, from, Millis(0)));
            if is_down(node) { None } else { asking.await?.ok() }
        };
        let mut lines = BTreeMap::new();
        let mut unreachable = Vec::new();
        for (node, reply) in members.iter().zip(join_all(members.iter().copied().map(ask)).await) {
            match reply {
                Some(log) => lines.extend(log.into_iter().flat_map(|log| log.items).map(|line| (line.number, line))),
                None => unreachable.push(*node),
            }
        }
        let next = lines.last_key_value().map_or(from, |(last, _)| last + 1);
        let items = lines.into_values().collect();
        Ok(RunLog { node: NodeId::default(), attempt, ended: false, items, next, unreachable })
    }
}

fn check_lines(RunLines { lines, .. }: &RunLines) -> Result<(), Rejection> {
    if let Some(line) = lines.iter().find(|line| line.text.len() > limits::LOG_LINE_BYTES) {
        let number = line.number;
        let bytes = line.text.len();
        let message = format!("line {number} has {bytes} bytes, the limit is {}", limits::LOG_LINE_BYTES);
        return Err(Rejection::new(Code::LimitExceeded, message));
    }
    if !lines.is_sorted_by(|a, b| a.number < b.number) || lines.iter().any(|line| line.number >= LINES_PER_START) {
        let message = format!("the numbers of the lines must ascend, and be less than {LINES_PER_START}");
        return Err(Rejection::new(Code::InvalidField, message));
    }
    Ok(())
}

/// Returns until when the program of an ended attempt may have written. One that was cut off can go on to its timeout.
fn last_output_at(run: &Run, attempt: &AttemptRecord, worker: &str) -> Timestamp {
    match run.work.as_ref().map(|work| &work.stage) {
        Some(QueueStage::Leased(lease))
            if attempt.result == AttemptResult::OutcomeUnknown && lease.worker == worker =>
        {
            lease.times_out
        }
        _ => attempt.ended_at,
    }
}
