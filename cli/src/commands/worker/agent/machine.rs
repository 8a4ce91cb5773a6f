//! Reports an agent to the cluster as a machine. A report must never have a program's arguments or variables, and a
//! refused one must never keep the agent from working.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use campanile_client::{Client, Error};
use campanile_model::api::{MachineReport, MachineStatus};
use campanile_model::{Code, WorkerOrder, limits};
use rand::Rng;
use tokio::time::{sleep, timeout};

use super::jobs::Jobs;
use super::name;

/// How often the report is checked for a change, or repeated while no node answers.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const REPORT_INTERVAL: Duration = Duration::from_secs(20);
const SIGN_OFF_TIMEOUT: Duration = Duration::from_secs(3);

pub struct Machine {
    client: Client,
    jobs: Arc<Jobs>,
    /// Provisional until [`Self::sign_on`] has returned.
    pub name: String,
    /// Reserves a derived name.
    _lock: Option<OwnedFd>,
    /// The fields that never change.
    template: MachineReport,
    /// The last report that was answered, and when.
    answered: Option<(MachineReport, Instant)>,
    /// Whether that report was refused.
    is_refused: bool,
    is_duplicate: bool,
}

impl Machine {
    pub fn new(client: &Client, name: Option<String>, queues: &[String], jobs: Arc<Jobs>) -> Self {
        let mut template = MachineReport::default();
        template.instance = format!("{:016x}", campanile_seam::secure_rng().next_u64());
        template.place = name.is_none().then(|| name::place(client));
        for queue in queues {
            if !template.queues.contains(queue) {
                template.queues.push(queue.clone());
            }
        }
        let name = name.unwrap_or_else(name::random);
        let client = client.clone();
        Self { client, jobs, name, _lock: None, template, answered: None, is_refused: false, is_duplicate: false }
    }

    /// Settles the name with the first report, and returns the operator's order. Waits until a node answers.
    pub async fn sign_on(&mut self) -> WorkerOrder {
        if self.template.place.is_some() {
            for (name, lock) in name::free_names(&self.client, &self.template.queues) {
                self.name = name;
                self._lock = Some(lock);
                match self.send_until_answered().await {
                    Some(status) if status.taken => {}
                    Some(status) => return self.on_status(status),
                    None => break,
                }
            }
            // Only the cluster can tell whether a clone of this machine has a derived name.
            self.name = name::random();
            self._lock = None;
            if self.is_refused {
                return WorkerOrder::Work;
            }
        }
        let status = self.send_until_answered().await;
        self.on_status(status.unwrap_or_default())
    }

    pub async fn keep_reporting(&mut self) -> Infallible {
        loop {
            sleep(CHECK_INTERVAL).await;
            let is_due = self.answered.as_ref().is_none_or(|(report, at)| {
                at.elapsed() >= REPORT_INTERVAL || (!self.is_refused && *report != self.report())
            });
            // The worker's own calls log an outage.
            if is_due && let Ok(Some(status)) = self.send().await {
                self.on_status(status);
            }
        }
    }

    pub async fn sign_off(self) {
        if self.is_refused {
            return;
        }
        let mut report = self.report();
        report.signs_off = true;
        let result = timeout(SIGN_OFF_TIMEOUT, self.client.report_machine(&self.name, &report)).await;
        if self.answered.is_some() && !matches!(result, Ok(Ok(_))) {
            tracing::warn!("cannot sign off, so the cluster may show this machine as lost");
        }
    }

    fn report(&self) -> MachineReport {
        let programs = self.jobs.programs.loaded().programs;
        // A key that is too long for a name would get the whole report refused.
        let is_name = |name: &&String| name.len() <= 2 * limits::NAME_BYTES;
        let names: BTreeSet<&String> = programs.names().collect();
        let mut report = self.template.clone();
        report.tasks = names.iter().copied().filter(is_name).take(limits::MACHINE_TASKS).cloned().collect();
        report.more_tasks = (names.len() - report.tasks.len()) as u32;
        report.any_task = programs.takes_any_task();
        report.running = self.jobs.running();
        report
    }

    /// Returns `None` if the cluster does not take the report, and an error if it cannot be asked now.
    async fn send(&mut self) -> Result<Option<MachineStatus>, Error> {
        let report = self.report();
        let status = match self.client.report_machine(&self.name, &report).await {
            Ok(status) => Some(status),
            Err(error) if is_worth_waiting(&error) => return Err(error),
            Err(error) => {
                if !self.is_refused {
                    tracing::warn!(%error, "the cluster does not take this machine's reports; working without them");
                }
                if !self.is_refused && error.code() == Some(Code::Forbidden.as_str()) {
                    tracing::warn!(
                        "an earlier agent with this name may have had other queues; broadcasts leave this one out until \
                         the cluster forgets that one, or you run `campanile worker forget {}`",
                        self.name
                    );
                }
                None
            }
        };
        self.is_refused = status.is_none();
        self.answered = Some((report, Instant::now()));
        Ok(status)
    }

    async fn send_until_answered(&mut self) -> Option<MachineStatus> {
        loop {
            match self.send().await {
                Ok(status) => return status,
                Err(error) => tracing::warn!(%error, "waiting for the cluster"),
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Tells of other processes with this name, and returns the operator's order.
    fn on_status(&mut self, status: MachineStatus) -> WorkerOrder {
        let worker = self.name.as_str();
        let is_duplicate = status.duplicate || status.taken;
        if is_duplicate && !self.is_duplicate {
            tracing::warn!(
                worker,
                "another agent has this name, so a broadcast reaches only one; give each its --name"
            );
        } else if status.replaced && !is_duplicate {
            tracing::warn!(worker, "the last agent of this name has not signed off; if it still runs, rename one");
        }
        self.is_duplicate = is_duplicate;
        status.order
    }
}

/// Returns whether an error may pass, and would keep a claim from working too.
fn is_worth_waiting(error: &Error) -> bool {
    let is = |code: Code| error.code() == Some(code.as_str());
    if is(Code::QuotaExceeded) || is(Code::DiskFull) {
        return false;
    }
    error.is_retryable() || is(Code::NamespaceNotFound) || error.problem().is_some_and(|problem| problem.status == 401)
}
