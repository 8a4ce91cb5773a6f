//! The calendar workload. In a namespace of its own, one client changes calendars and the tasks that use them, pauses
//! the tasks, rolls them back, and starts and cancels backfills. At the end it waits for the backfills, and deletes the
//! tasks and the calendars.
//!
//! The history has this namespace's tasks and runs only as [`CalendarEvent`]s, so other checkers do not see them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use campanile_client::{Client, Condition, DeleteTask, Error, RunsOnDelete};
use campanile_model::api::BackfillState;
use campanile_model::{Millis, NodeId, QueueSettings, TaskId, Timestamp};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

use super::generate::QUEUE;
use super::generate::calendars::{CALENDARS, Generator};
use super::nodes::{Nodes, RETRY_DELAY, is_transient, unless};
use super::plain_worker;
use super::recorder::Recorder;
use crate::history::{CalendarEvent, Event};

pub const NAMESPACE: &str = "calendars";
const TASKS: [&str; 3] = ["a", "b", "c"];
/// The longest wait between two changes, in milliseconds.
const LONGEST_WAIT_MS: u64 = 1200;
/// How long the workload waits at its end for a backfill that is making progress.
const BACKFILL_WAIT: Duration = Duration::from_secs(60);

/// Runs until `stop` is set and the backfills have ended. `start` is the true time at which the history begins.
pub async fn run(nodes: Vec<String>, start: Timestamp, rng: SmallRng, recorder: Recorder, stop: Arc<AtomicBool>) {
    let nodes = Nodes::new(nodes, NAMESPACE);
    let generator = Generator::new(rng);
    let driver = Driver { nodes, generator, start, recorder: recorder.clone(), tasks: BTreeMap::new() };
    if let Err(error) = driver.run(&stop).await {
        let what = "the result of the calendar workload".to_owned();
        let error = error.to_string();
        recorder.record(Event::ObservationFailed { node: NodeId(0), what, error });
    }
}

struct Driver {
    nodes: Nodes,
    generator: Generator,
    start: Timestamp,
    recorder: Recorder,
    tasks: BTreeMap<&'static str, KnownTask>,
}

/// What the responses have said about a task.
#[derive(Clone, Copy, Default)]
struct KnownTask {
    id: TaskId,
    version: u32,
    /// The id of the latest backfill, or 0.
    backfill: u32,
}

impl Driver {
    async fn run(mut self, stop: &AtomicBool) -> Result<(), Error> {
        self.set_up().await?;
        while !stop.load(Ordering::Relaxed) {
            sleep(Duration::from_millis(self.generator.rng.random_range(0..LONGEST_WAIT_MS))).await;
            self.change().await?;
        }
        self.finish().await
    }

    fn now(&self) -> Timestamp {
        self.start.saturating_add(Millis(self.recorder.now() / 1000))
    }

    fn record(&self, event: CalendarEvent) {
        self.recorder.record(Event::Calendar(event));
    }

    async fn set_up(&mut self) -> Result<(), Error> {
        self.nodes.call_with_retry(|client| async move { client.create_namespace(NAMESPACE).await }).await?;
        let settings = &QueueSettings::default();
        let put_queue = |client: Client| async move { client.put_queue_in_set(QUEUE, settings, "set").await };
        self.nodes.call_with_retry(put_queue).await?;
        campanile_seam::spawn(plain_worker::work(self.nodes.clone(), SmallRng::from_rng(&mut self.generator.rng)));
        for name in CALENDARS {
            self.put_calendar(name).await?;
        }
        for name in TASKS {
            self.put_task(name).await?;
        }
        Ok(())
    }

    /// Makes one random change.
    async fn change(&mut self) -> Result<(), Error> {
        let rng = &mut self.generator.rng;
        let name = TASKS[rng.random_range(0..TASKS.len())];
        let calendar = CALENDARS[rng.random_range(0..CALENDARS.len())];
        let choice = rng.random_range(0..23);
        let Some(task) = self.tasks.get(name).copied() else { return self.put_task(name).await };
        match choice {
            0..7 => self.put_calendar(calendar).await,
            7..9 => self.put_task(name).await,
            9..11 => self.roll_back(name, task).await,
            11..15 => self.start_backfill(name, task).await,
            15..17 => {
                let cancel = |client: Client| async move { client.cancel_backfill(name, task.backfill).await };
                unless("backfill_not_found", self.nodes.call_with_retry(cancel).await).map(drop)
            }
            20.. => self.write_conditionally(name, task).await,
            17 => {
                self.nodes.call_with_retry(|client| async move { client.pause_task(name, None).await }).await.map(drop)
            }
            _ => {
                self.nodes.call_with_retry(|client| async move { client.resume_task(name, None).await }).await.map(drop)
            }
        }
    }

    async fn put_calendar(&mut self, name: &str) -> Result<(), Error> {
        let now = self.now();
        let spec = &self.generator.calendar(name, now);
        self.nodes.call_with_retry(|client| async move { client.put_calendar(name, spec).await }).await.map(drop)
    }

    async fn put_task(&mut self, name: &'static str) -> Result<(), Error> {
        let now = self.now();
        let spec = &self.generator.task(now);
        let put = |client: Client| async move { client.put_task(name, spec, Condition::None).await };
        if let Some(written) = unless("never_occurs", self.nodes.call_with_retry(put).await)? {
            let task = self.tasks.entry(name).or_default();
            task.id = written.id;
            task.version = written.version;
        }
        Ok(())
    }

    async fn roll_back(&mut self, name: &'static str, task: KnownTask) -> Result<(), Error> {
        let to = task.version.saturating_sub(self.generator.rng.random_range(0..4)).max(1);
        let result =
            self.nodes.call_with_retry(|client| async move { client.rollback_task(name, to, None).await }).await;
        // An earlier request whose response was lost may change the task meanwhile.
        if result.as_ref().is_err_and(|error| matches!(error.code(), Some("version_mismatch" | "never_occurs"))) {
            return Ok(());
        }
        let version = unless("version_not_found", result)?.map(|written| written.version);
        self.record(CalendarEvent::RolledBack { task: task.id, to, version });
        self.tasks.insert(name, KnownTask { version: version.unwrap_or(task.version), ..task });
        Ok(())
    }

    /// Sends a write with `If-Match` to one of the routes that take it. The last three always name a wrong version.
    async fn write_conditionally(&mut self, name: &'static str, task: KnownTask) -> Result<(), Error> {
        const ROUTES: [&str; 6] = ["rollback", "pause", "resume", "resume with skip", "put", "delete"];
        let now = self.now();
        let sent = self.recorder.now();
        let index = self.generator.rng.random_range(0..ROUTES.len());
        let spec = &self.generator.task(now);
        let is_right = index < 3 && self.generator.rng.random_bool(0.5);
        let if_version =
            if is_right { task.version } else { Some(task.version - 1).filter(|it| *it > 0).unwrap_or(9999) };
        let route = ROUTES[index];
        let version = Some(if_version);
        let write = |client: Client| async move {
            match route {
                "rollback" => client.rollback_task(name, task.version, version).await,
                "pause" => client.pause_task(name, version).await,
                "resume" => client.resume_task(name, version).await,
                "resume with skip" => client.resume_task_skipping(name, version).await,
                "put" => client.put_task(name, spec, Condition::Version(if_version)).await,
                _ => client.delete_task(name, DeleteTask { runs: RunsOnDelete::Cancel, version }).await,
            }
        };
        let is_accepted = match self.nodes.call_once(write).await {
            Ok(_) => true,
            Err(error) if error.code() == Some("version_mismatch") => false,
            Err(error)
                if is_transient(&error) || matches!(error.code(), Some("never_occurs" | "version_not_found")) =>
            {
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        self.record(CalendarEvent::ConditionalWrite {
            task: task.id,
            route: route.into(),
            if_version,
            sent,
            is_accepted,
        });
        Ok(())
    }

    /// Asks for a backfill twice, with one idempotency key.
    async fn start_backfill(&mut self, name: &'static str, task: KnownTask) -> Result<(), Error> {
        // The request's `from` may be in the future for a node whose clock is behind, and the namespace may be at its
        // limit of idempotency keys.
        const EXPECTED: [&str; 3] = ["backfill_running", "invalid_field", "quota_exceeded"];
        let now = self.now();
        let request = &self.generator.backfill(now);
        let key = &self.recorder.now().to_string();
        self.record(CalendarEvent::BackfillRequested { task: task.id, request: *request });
        for _ in 0..2 {
            let start = |client: Client| async move { client.start_backfill(name, request, Some(key.as_str())).await };
            match self.nodes.call_once(start).await {
                Ok(backfill) => _ = self.tasks.insert(name, KnownTask { backfill: backfill.id, ..task }),
                Err(error) if is_transient(&error) || error.code().is_some_and(|code| EXPECTED.contains(&code)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    async fn finish(mut self) -> Result<(), Error> {
        for (name, task) in std::mem::take(&mut self.tasks) {
            self.read_backfills(name, task.id).await?;
            let options = DeleteTask { runs: RunsOnDelete::Cancel, version: None };
            let delete = |client: Client| async move { client.delete_task(name, options).await };
            unless("task_not_found", self.nodes.call_with_retry(delete).await)?;
        }
        for name in CALENDARS {
            let deleted = self.nodes.call_with_retry(|client| async move { client.delete_calendar(name).await }).await;
            // A request whose response was lost may have created a task that the client does not know.
            unless("calendar_in_use", unless("calendar_not_found", deleted))?;
        }
        Ok(())
    }

    /// Waits until a task's backfills have ended, and records them. A backfill gives way to a busy schedule, so one that
    /// is slow is cancelled. One that starts nothing is not, but the schedule is paused for it.
    async fn read_backfills(&mut self, name: &str, task: TaskId) -> Result<(), Error> {
        let until = Instant::now() + BACKFILL_WAIT;
        let mut started_before = None;
        loop {
            let backfills =
                self.nodes.call_with_retry(|client| async move { client.list_backfills(name).await }).await?;
            let Some(running) = backfills.iter().find(|backfill| backfill.state == BackfillState::Running) else {
                for backfill in backfills {
                    self.record(CalendarEvent::BackfillRead { task, backfill: Box::new(backfill) });
                }
                return Ok(());
            };
            if running.started > *started_before.get_or_insert(running.started) && Instant::now() > until {
                let id = running.id;
                self.nodes.call_with_retry(|client| async move { client.cancel_backfill(name, id).await }).await?;
            } else if Instant::now() > until {
                self.nodes.call_with_retry(|client| async move { client.pause_task(name, None).await }).await?;
            }
            sleep(RETRY_DELAY).await;
        }
    }
}
