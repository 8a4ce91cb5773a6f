//! Serves the logs of runs. The log of a command or a handler is on the node that ran it; other nodes request it from
//! there. For workers' logs, see [`super::worker_logs`].

use campanile_model::api::{LogLine, RunLog};
use campanile_model::{Code, EXEC_QUEUE, HANDLER_QUEUE, Millis, NodeId, Run, RunId, limits, text};
use campanile_raft::RunQuery;
use campanile_runner::Stream;

use super::runs::find_run;
use super::{Consistency, Principal, Service, ServiceError, ServiceResult, op};
use crate::executor::output::{Chunk, Logs};

/// The longest that a request waits for an attempt that has not started.
const NOT_STARTED_WAIT: Millis = Millis(200);

impl Service {
    /// Returns an attempt's log from line `from` on. The default is the latest attempt. Waits up to `wait` if there is
    /// no new output. A command that has printed nothing, or has not started, has no lines.
    pub async fn run_log(
        &self,
        by: &Principal,
        namespace: &str,
        run: RunId,
        attempt: Option<u32>,
        from: u64,
        wait: Millis,
    ) -> ServiceResult<RunLog> {
        self.authorize(&op::RUN_LOGS, by, Some(namespace)).await?;
        if wait > limits::CLAIM_WAIT {
            let message = format!("{wait} is more than {}", limits::CLAIM_WAIT);
            return Err(ServiceError::field(Code::LimitExceeded, "wait", message));
        }
        self.barrier(Consistency::Linearizable).await?;
        let (row, _) = find_run(&self.view(), namespace, run)?;
        if row.is_erased() {
            return Err(not_found(run, "its data has been erased"));
        }
        if row.is_workflow() {
            return Err(not_found(run, "each of its steps has its own output"));
        }
        if row.shards().is_some() {
            return Err(not_found(run, "each of its parts has its own output"));
        }
        let attempt = attempt.unwrap_or(row.attempt);
        let queue = row.work.as_ref().map(|work| work.route.queue.as_str());
        let log = match queue {
            _ if attempt < row.attempt && row.attempts.iter().all(|record| record.number != attempt) => {
                let why = format!("attempt {attempt} is not among its last {}", limits::ATTEMPT_HISTORY);
                return Err(not_found(run, &why));
            }
            Some(EXEC_QUEUE) => return self.node_log(&row, attempt, from, wait).await,
            Some(queue) if queue.starts_with(HANDLER_QUEUE) => self.node_log(&row, attempt, from, wait).await?,
            // A first attempt that was released is not counted, but may have logged.
            Some(queue) if !queue.starts_with('@') => {
                Box::pin(self.worker_log(run, attempt.max(1), from, wait)).await?
            }
            _ => return Err(not_found(run, "only commands, handlers and the runs of queues have logs")),
        };
        // Released clients expect this error for a run that is not a command.
        if log.next == 0 && log.unreachable.is_empty() && (log.ended || wait == Millis(0)) {
            return Err(not_found(run, if log.ended { "it has logged nothing" } else { "it has logged nothing yet" }));
        }
        Ok(log)
    }

    /// Reads the log of an attempt that a node has made.
    async fn node_log(&self, row: &Run, attempt: u32, from: u64, wait: Millis) -> ServiceResult<RunLog> {
        let record = row.attempts.iter().find(|record| record.number == attempt);
        let node =
            record.map(|record| record.node).or(row.node().filter(|_| attempt == row.attempt)).unwrap_or_default();
        let log = if node == NodeId::default() {
            None
        } else if self.replica.status().nodes.iter().all(|member| member.id != node) && node != self.node {
            return Err(not_found(row.id, "the node that ran it has left the cluster"));
        } else {
            self.log_on(node, row.id, attempt, from, wait).await?
        };
        if let Some(log) = log {
            return Ok(log);
        }
        let ended = record.is_some() || row.state.is_finished();
        if !ended {
            self.clock.sleep(wait.min(NOT_STARTED_WAIT).to_std()).await;
        }
        Ok(RunLog { node, attempt, ended, items: Vec::new(), next: from, unreachable: Vec::new() })
    }

    /// Returns what one node has of an attempt's log.
    pub(super) async fn log_on(
        &self,
        node: NodeId,
        run: RunId,
        attempt: u32,
        from: u64,
        wait: Millis,
    ) -> ServiceResult<Option<RunLog>> {
        if node == self.node {
            return Ok(read_local_output(node, &self.logs, run, Some(attempt), from, wait).await);
        }
        let query = RunQuery::AttemptOutput { attempt, from, wait };
        let unreachable = |why: String| {
            ServiceError::new(Code::NotReady, format!("node {node} has the output, but does not respond: {why}"))
        };
        tokio::select! {
            biased;
            reply = self.replica.query_run(node, run, query) => Ok(reply.map_err(unreachable)?.log.filter(|log| log.attempt == attempt)),
            () = self.logs.closed() => Err(ServiceError::new(Code::ShuttingDown, "this node is shutting down")),
        }
    }
}

fn not_found(run: RunId, why: &str) -> ServiceError {
    ServiceError::new(Code::LogNotFound, format!("run {run}: {why}"))
}

/// Reads an attempt's output on this node, from line `from` on. Waits as [`Logs::read`] does.
pub async fn read_local_output(
    node: NodeId,
    logs: &Logs,
    run: RunId,
    attempt: Option<u32>,
    from: u64,
    wait: Millis,
) -> Option<RunLog> {
    let log = logs.read(run, attempt, from, wait.to_std()).await?;
    // Decode from the start, because a character may begin in an earlier piece.
    let items = decode_lines(log.chunks_from(0)).filter(|line| line.number >= from).collect();
    Some(RunLog { node, attempt: log.attempt, ended: log.ended, items, next: log.next(), unreachable: Vec::new() })
}

/// Decodes pieces as UTF-8. A character that is split across pieces goes into the line where it ends.
fn decode_lines<'a>(pieces: impl Iterator<Item = &'a Chunk>) -> impl Iterator<Item = LogLine> {
    let mut cut = [Vec::new(), Vec::new()];
    pieces.map(move |piece| {
        let error = piece.stream == Stream::Error;
        LogLine { number: piece.number, error, text: text::decode_piece(&mut cut[usize::from(error)], &piece.bytes) }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn split_characters_are_joined_and_invalid_bytes_replaced() {
        let pieces = [b"a\xc3".as_slice(), b"\xa9\xff", b"\xe2\x82", b"\xac."];
        let pieces = pieces.map(|bytes| Chunk { number: 0, stream: Stream::Output, bytes: bytes.to_vec() });
        let texts: Vec<_> = decode_lines(pieces.iter()).map(|line| line.text).collect();
        assert_eq!(texts, ["a", "é\u{fffd}", "", "€."]);
    }
}
