//! Serves the output of commands. Only the node that ran a command has its output; other nodes request it from there.

use campanile_model::api::{LogLine, RunLog};
use campanile_model::{Code, EXEC_QUEUE, Level, Millis, NodeId, RunId, limits};
use campanile_raft::RunQuery;
use campanile_runner::Stream;

use super::runs::find_run;
use super::{Consistency, Principal, Service, ServiceError, ServiceResult, op};
use crate::executor::output::{Chunk, Logs};

/// The longest that a request waits for an attempt that has not started.
const NOT_STARTED_WAIT: Millis = Millis(200);

impl Service {
    /// Returns an attempt's output from line `from` on, fetching it from the node that ran it. The default is the
    /// latest attempt. Waits up to `wait` if there is no new output. A command that has printed nothing, or has not
    /// started, has no lines.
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
        let not_found = |why: &str| ServiceError::new(Code::LogNotFound, format!("run {run}: {why}"));
        if row.is_workflow() {
            return Err(not_found("each of its steps has its own output"));
        }
        if row.shards().is_some() {
            return Err(not_found("each of its parts has its own output"));
        }
        if row.work.as_ref().is_none_or(|work| work.route.queue != EXEC_QUEUE) {
            return Err(not_found("only commands have output"));
        }
        let attempt = attempt.unwrap_or(row.attempt);
        let record = row.attempts.iter().find(|record| record.number == attempt);
        let node =
            record.map(|record| record.node).or(row.node().filter(|_| attempt == row.attempt)).unwrap_or_default();
        if record.is_none() && attempt < row.attempt {
            return Err(not_found(&format!("attempt {attempt} is not among its last {}", limits::ATTEMPT_HISTORY)));
        }
        let log = if node == NodeId::default() {
            None
        } else if node == self.node {
            read_local_output(node, &self.logs, run, Some(attempt), from, wait).await
        } else if self.replica.status().nodes.iter().all(|member| member.id != node) {
            return Err(not_found("the node that ran it has left the cluster"));
        } else {
            let query = if self.view().level() >= Level::V16 {
                RunQuery::AttemptOutput { attempt, from, wait }
            } else {
                RunQuery::Output { from, wait }
            };
            let unreachable = |why: String| {
                ServiceError::new(Code::NotReady, format!("node {node} has the output, but does not respond: {why}"))
            };
            tokio::select! {
                biased;
                reply = self.replica.query_run(node, run, query) => reply.map_err(unreachable)?.log,
                () = self.logs.closed() => return Err(ServiceError::new(Code::ShuttingDown, "this node is shutting down")),
            }
        };
        if let Some(log) = log.filter(|log| log.attempt == attempt) {
            return Ok(log);
        }
        let ended = record.is_some() || row.state.is_finished();
        if !ended {
            self.clock.sleep(wait.min(NOT_STARTED_WAIT).to_std()).await;
        }
        Ok(RunLog { node, attempt, ended, items: Vec::new(), next: from })
    }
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
    Some(RunLog { node, attempt: log.attempt, ended: log.ended, items, next: log.next() })
}

/// Decodes pieces as UTF-8. A character that is split across pieces goes into the line where it ends.
fn decode_lines<'a>(pieces: impl Iterator<Item = &'a Chunk>) -> impl Iterator<Item = LogLine> {
    let mut cut = [Vec::new(), Vec::new()];
    pieces.map(move |piece| {
        let error = piece.stream == Stream::Error;
        let bytes = &mut cut[usize::from(error)];
        bytes.extend_from_slice(&piece.bytes);
        let last = bytes.utf8_chunks().last().map(|chunk| chunk.invalid()).unwrap_or_default();
        let is_cut = std::str::from_utf8(last).is_err_and(|error| error.error_len().is_none());
        let whole = bytes.len() - if is_cut { last.len() } else { 0 };
        let rest = bytes.split_off(whole);
        let text = String::from_utf8_lossy(&std::mem::replace(bytes, rest)).into_owned();
        LogLine { number: piece.number, error, text }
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
