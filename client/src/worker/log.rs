//! The logs of a worker's attempts. Handlers add lines to bounded buffers, and one sender takes them to the cluster.
//!
//! Logging must never block a handler, delay a heartbeat or fail a run. What cannot be sent is dropped, and the gap in
//! the line numbers shows that.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use campanile_model::api::{AppendLogsRequest, Held, LogLine, RunLines};
use campanile_model::{limits, text};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, sleep, timeout};

use super::OnError;
use crate::client::Client;
use crate::error::{Error, ErrorKind};

const SEND_INTERVAL: Duration = Duration::from_millis(200);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The longest that an attempt's result waits for its last lines.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// Consecutive text of one stream is merged into lines of up to this length.
const MERGED_BYTES: usize = 4 << 10;
/// An upper bound on the JSON around a line's text, and around a run's lines.
const FRAME_BYTES: usize = 100;

tokio::task_local! {
    /// The log of the attempt whose handler is being polled.
    pub(super) static CURRENT: Arc<AttemptLog>;
}

/// Writes to the log of an attempt. A write never blocks or fails. Bytes that are not UTF-8 are replaced.
///
/// [`JobLog::current`] connects a logger to the job that is running:
///
/// ```
/// use campanile_client::JobLog;
/// use tracing_subscriber::fmt::writer::MakeWriterExt;
///
/// tracing_subscriber::fmt().with_ansi(false).with_writer(JobLog::current.and(std::io::stderr)).init();
/// ```
#[derive(Clone, Debug)]
pub struct JobLog {
    pub(super) log: Option<Arc<AttemptLog>>,
    pub(super) is_error: bool,
}

impl JobLog {
    /// Returns a writer for the job whose handler calls this. Anywhere else, including in tasks that the handler has
    /// spawned, the writer discards its input; pass [`Job::log_writer`](super::Job::log_writer) to those.
    pub fn current() -> Self {
        Self { log: CURRENT.try_with(Arc::clone).ok(), is_error: false }
    }

    /// Marks what is written as errors, like standard error.
    #[must_use]
    pub fn errors(self) -> Self {
        Self { is_error: true, ..self }
    }
}

impl io::Write for JobLog {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.log.iter().for_each(|log| log.add(self.is_error, bytes));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The way from attempts to their worker's sender.
#[derive(Debug)]
pub(super) struct Outbox {
    /// Each log that gets lines is sent here once, until the sender has emptied it.
    logs: mpsc::UnboundedSender<Arc<AttemptLog>>,
    hurry: Notify,
    /// Updated after each request: whether it failed.
    has_failed: watch::Sender<bool>,
}

#[derive(Debug)]
pub(super) struct AttemptLog {
    held: Held,
    outbox: Arc<Outbox>,
    buffer: Mutex<Buffer>,
    is_muted: OnceLock<Arc<AtomicBool>>,
}

#[derive(Debug, Default)]
struct Buffer {
    unsent: VecDeque<LogLine>,
    unsent_bytes: usize,
    next: u64,
    /// Lines below this number may have been sent, so they are not extended.
    sealed: u64,
    /// Lines below this number are the start of the log, which is never dropped.
    head: u64,
    total_bytes: usize,
    /// For each stream, the start of a character that the next write completes.
    cut: [Vec<u8>; 2],
    tail: String,
    is_with_sender: bool,
    is_rejected: bool,
    ended_at: Option<Instant>,
}

fn size(line: &LogLine) -> usize {
    line.text.len().max(limits::LOG_LINE_BYTES_MIN)
}

impl Buffer {
    fn add(&mut self, error: bool, mut text: &str) {
        self.tail.push_str(text);
        if self.tail.len() > 2 * limits::OUTPUT_TAIL_BYTES {
            self.tail.drain(..self.tail.ceil_char_boundary(self.tail.len() - limits::OUTPUT_TAIL_BYTES));
        }
        while !text.is_empty() && !self.is_rejected {
            let piece;
            (piece, text) = text.split_at(text.floor_char_boundary(limits::LOG_LINE_BYTES));
            let is_open = |last: &LogLine| last.number >= self.sealed && last.error == error;
            if !self.unsent.back().is_some_and(|last| is_open(last) && last.text.len() + piece.len() <= MERGED_BYTES) {
                self.unsent.push_back(LogLine { number: self.next, error, text: String::new() });
                self.unsent_bytes += limits::LOG_LINE_BYTES_MIN;
                self.next += 1;
            }
            if self.total_bytes < limits::LOG_HEAD_BYTES {
                self.head = self.next;
            }
            if let Some(last) = self.unsent.back_mut() {
                self.unsent_bytes -= size(last);
                last.text.push_str(piece);
                self.unsent_bytes += size(last);
            }
            self.total_bytes = self.total_bytes.saturating_add(piece.len().max(limits::LOG_LINE_BYTES_MIN));
            self.drop_middle();
        }
    }

    fn drop_middle(&mut self) {
        while self.unsent_bytes > limits::LOG_BYTES + 3 * limits::LOG_LINE_BYTES {
            let oldest = self.unsent.partition_point(|line| line.number < self.head);
            let Some(line) = self.unsent.remove(oldest) else { return };
            self.unsent_bytes -= size(&line);
        }
    }

    /// Returns the oldest lines that fit into `budget` bytes of JSON, and subtracts them from it.
    fn take_lines(&mut self, budget: &mut usize) -> Vec<LogLine> {
        let fits = |line: &&LogLine| {
            let escaped = line.text.bytes().filter(|byte| *byte < b' ' || b"\"\\".contains(byte)).count();
            let left = budget.checked_sub(line.text.len() + 5 * escaped + 2 * FRAME_BYTES);
            *budget = left.unwrap_or(*budget);
            left.is_some()
        };
        let lines: Vec<LogLine> = self.unsent.iter().take_while(fits).cloned().collect();
        self.sealed = lines.last().map_or(self.sealed, |last| self.sealed.max(last.number + 1));
        lines
    }

    fn forget_before(&mut self, number: u64) {
        let count = self.unsent.partition_point(|line| line.number < number);
        self.unsent_bytes -= self.unsent.drain(..count).map(|line| size(&line)).sum::<usize>();
    }
}

impl AttemptLog {
    pub fn new(held: Held, outbox: Arc<Outbox>) -> Self {
        Self { held, outbox, buffer: Mutex::default(), is_muted: OnceLock::new() }
    }

    /// Drops lines whenever this flag is set.
    pub fn mute_while(&self, flag: Arc<AtomicBool>) {
        self.is_muted.get_or_init(|| flag);
    }

    fn buffer(&self) -> MutexGuard<'_, Buffer> {
        self.buffer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn add(self: &Arc<Self>, is_error: bool, bytes: &[u8]) {
        if self.is_muted.get().is_some_and(|flag| flag.load(Ordering::Relaxed)) {
            return;
        }
        let mut buffer = self.buffer();
        let text = text::decode_piece(&mut buffer.cut[usize::from(is_error)], bytes);
        buffer.add(is_error, &text);
        if !buffer.unsent.is_empty() && !std::mem::replace(&mut buffer.is_with_sender, true) {
            // Without a worker there is nobody to send the lines.
            let _ = self.outbox.logs.send(self.clone());
        }
    }

    /// Returns the end of the log, unless it is empty.
    pub fn tail(&self) -> Option<String> {
        Some(text::plain_tail(&self.buffer().tail, limits::OUTPUT_TAIL_BYTES)).filter(|tail| !tail.is_empty())
    }

    /// Ends the log, and waits briefly for its last lines to be sent, so that they arrive before the result.
    pub async fn end(self: &Arc<Self>) {
        for is_error in [false, true] {
            if !std::mem::take(&mut self.buffer().cut[usize::from(is_error)]).is_empty() {
                self.add(is_error, "\u{fffd}".as_bytes());
            }
        }
        self.buffer().ended_at = Some(Instant::now());
        let is_sent = || self.buffer().unsent.is_empty();
        if is_sent() {
            return;
        }
        let mut has_failed = self.outbox.has_failed.subscribe();
        let sent = has_failed.wait_for(|has_failed| {
            let is_over = *has_failed || is_sent();
            if !is_over {
                self.outbox.hurry.notify_one();
            }
            is_over
        });
        let _ = timeout(FLUSH_TIMEOUT, sent).await;
    }
}

/// Sends the lines of all attempts, with one request in flight, so that they arrive in order.
pub(super) struct LogSender {
    outbox: Arc<Outbox>,
    new_logs: mpsc::UnboundedReceiver<Arc<AttemptLog>>,
    /// The logs with unsent lines, in the order of their turns.
    logs: VecDeque<Arc<AttemptLog>>,
}

impl LogSender {
    pub fn new() -> (Self, Arc<Outbox>) {
        let (logs, new_logs) = mpsc::unbounded_channel();
        let outbox = Arc::new(Outbox { logs, hurry: Notify::new(), has_failed: watch::Sender::new(false) });
        (Self { outbox: outbox.clone(), new_logs, logs: VecDeque::new() }, outbox)
    }

    /// Never returns.
    pub async fn run(mut self, client: Client, worker: String, on_error: OnError) {
        loop {
            if self.logs.is_empty() {
                self.logs.extend(self.new_logs.recv().await);
            }
            let _ = timeout(SEND_INTERVAL, self.outbox.hurry.notified()).await;
            self.logs.extend(std::iter::from_fn(|| self.new_logs.try_recv().ok()));
            let result = self.send(&client, &worker, &on_error).await;
            let has_failed = result.is_err();
            if let Err(error) = result
                && !*self.outbox.has_failed.borrow()
            {
                on_error(&error);
            }
            self.forget_finished();
            self.outbox.has_failed.send_replace(has_failed);
            if has_failed {
                sleep(RETRY_DELAY).await;
            }
        }
    }

    async fn send(&mut self, client: &Client, worker: &str, on_error: &OnError) -> crate::Result<()> {
        // Results wait for the logs of attempts that have ended.
        self.logs.make_contiguous().sort_by_cached_key(|log| log.buffer().ended_at.is_none());
        let mut budget = limits::BODY_BYTES - 8 * limits::WORKER_BYTES;
        let mut runs = Vec::new();
        for log in self.logs.iter().take(limits::CLAIM_RUNS as usize) {
            let lines = log.buffer().take_lines(&mut budget);
            if lines.is_empty() {
                break;
            }
            runs.push(RunLines::new(log.held.run, log.held.token, lines));
        }
        let request = AppendLogsRequest::new(worker, runs);
        let response = client.append_logs(&request).await?;
        for ((log, sent), result) in self.logs.iter().zip(&request.runs).zip(response.runs) {
            let mut buffer = log.buffer();
            buffer.is_rejected = result.code.is_some();
            buffer.forget_before(sent.lines.last().map_or(0, |last| last.number + 1));
            drop(buffer);
            if let Some(detail) = result.detail {
                on_error(&Error::new(
                    ErrorKind::Refused,
                    format!("the log of run {} was rejected: {detail}", sent.run),
                ));
            }
        }
        self.logs.rotate_left(request.runs.len());
        Ok(())
    }

    /// Lets go of the logs that have nothing more to send, or whose lines the cluster would not take.
    fn forget_finished(&mut self) {
        self.logs.retain(|log| {
            let mut buffer = log.buffer();
            // The cluster counts from the attempt's result, and an attempt holds its log until that is delivered.
            let is_late = Arc::strong_count(log) == 1
                && buffer.ended_at.is_some_and(|at| at.elapsed() > limits::LOG_LATE.to_std());
            if is_late || buffer.is_rejected {
                buffer.forget_before(u64::MAX);
            }
            buffer.is_with_sender = !buffer.unsent.is_empty();
            buffer.is_with_sender
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_keeps_its_start_and_its_end() {
        let mut buffer = Buffer::default();
        for number in 0..100_000 {
            buffer.add(number % 2 == 0, &format!("{number}\n"));
        }
        let texts: Vec<&str> = buffer.unsent.iter().map(|line| line.text.as_str()).collect();
        assert_eq!((texts[0], texts[511], texts.last().copied()), ("0\n", "511\n", Some("99999\n")));
        assert!((8192 + 512..10_000).contains(&texts.len()), "{}", texts.len());
        assert!(buffer.tail.ends_with("99998\n99999\n") && buffer.tail.len() <= 2 * limits::OUTPUT_TAIL_BYTES);
    }

    #[test]
    fn a_line_that_may_have_been_sent_stays_as_it_is() {
        let mut buffer = Buffer::default();
        buffer.add(false, "a");
        buffer.add(false, "b");
        assert_eq!(buffer.take_lines(&mut 1000)[0].text, "ab");
        buffer.add(false, "c");
        buffer.forget_before(1);
        assert_eq!(buffer.take_lines(&mut 1000), [LogLine { number: 1, error: false, text: "c".into() }]);
    }

    #[test]
    fn lines_fit_into_a_request_after_escaping() {
        let mut buffer = Buffer::default();
        buffer.add(false, &"\u{1}é".repeat(100_000));
        let lines = buffer.take_lines(&mut 200_000);
        assert!(lines.iter().all(|line| line.text.len() <= limits::LOG_LINE_BYTES));
        assert!((150_000..200_000).contains(&serde_json::to_string(&lines).unwrap().len()));
    }
}
