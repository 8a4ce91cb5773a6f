//! Writes denials and token usage to the log in the background, and trims the audit log.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use campanile_model::{AuditRow, Command, Millis, Reply, Timestamp, built_in_role, limits};
use campanile_raft::{Lane, Replica};
use campanile_seam::{self as seam, Clock, knob};
use campanile_store::{StoreError, View};

use super::denials::Denial;
use super::{Auth, AuthState};
use crate::telemetry::metrics::Metrics;

/// How often denials are flushed to the audit log and old audit rows are trimmed.
const AUDIT_FLUSH_INTERVAL: Duration = Duration::from_secs(5);

/// How often the use of tokens is written to the log.
const USAGE_FLUSH_INTERVAL: Duration = Duration::from_secs(60);

/// How long a stopping node tries to flush its remaining audit rows.
const FINAL_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Audit rows removed by one log entry.
const TRIM_BATCH: u32 = 1000;

impl Auth {
    /// Records a denied request for the audit log. Similar denials are merged into one row.
    pub fn record_denial(&self, denial: Denial) {
        if let Some(state) = &self.0 {
            state.denials.add(denial);
        }
    }

    /// Queues an audit row for the next flush.
    pub fn queue_audit_row(&self, row: AuditRow) {
        if let Some(state) = &self.0 {
            state.denials.put(row);
        }
    }

    /// Flushes the remaining audit rows before the node stops.
    pub async fn flush_on_shutdown(&self, replica: &Replica) {
        if let Some(state) = &self.0
            && replica.levels().is_served()
        {
            let _ = seam::timeout(replica.stretched(FINAL_FLUSH_TIMEOUT), state.flush_audit(replica, false)).await;
        }
    }

    /// Periodically flushes audit rows and token usage, and reports missing roles. On the leader, also trims the audit
    /// log. Never returns.
    pub async fn run_audit_flusher(
        self,
        replica: Replica,
        clock: Clock,
        retention: Millis,
        metrics: Arc<Metrics>,
    ) -> Result<(), StoreError> {
        let Some(state) = self.0 else { return std::future::pending().await };
        let mut usage_flushed_at = clock.instant();
        let mut missing = BTreeSet::new();
        loop {
            clock.sleep(AUDIT_FLUSH_INTERVAL).await;
            if !replica.levels().is_served() {
                continue;
            }
            let with_usage = clock.instant() - usage_flushed_at >= USAGE_FLUSH_INTERVAL;
            if with_usage {
                usage_flushed_at = clock.instant();
            }
            state.flush_audit(&replica, with_usage).await;
            let before = std::mem::replace(&mut missing, state.missing_roles(&replica.store().view())?);
            for role in missing.difference(&before) {
                tracing::warn!(%role, "the --tokens or --issuers file names a role that does not exist");
            }
            metrics.set_missing_roles(&missing);
            if replica.leadership().borrow().is_leader {
                trim_audit(&replica, replica.retention_time().saturating_sub(knob!(AuditKept, retention))).await?;
            }
        }
    }
}

/// Removes audit rows that are older than `before`, or over the row limit.
async fn trim_audit(replica: &Replica, before: Timestamp) -> Result<(), StoreError> {
    let max_kept = knob!(AuditRows, limits::AUDIT_ROWS);
    while replica.store().view().has_old_audit(before, max_kept)? {
        let trim = Command::TrimAudit { before, kept: max_kept, max_rows: TRIM_BATCH };
        match replica.propose_as_leader(Lane::Backlog, vec![trim]).await.as_deref() {
            Ok([Reply::Lines { done }]) if *done > 0 => {}
            _ => break,
        }
    }
    Ok(())
}

impl AuthState {
    /// Returns the roles that this node's files name but that do not exist.
    fn missing_roles(&self, view: &View) -> Result<BTreeSet<String>, StoreError> {
        let mut missing = BTreeSet::new();
        for role in self.file.roles().into_iter().chain(self.issuers.roles()) {
            if built_in_role(&role).is_none() && view.role(&role)?.is_none() {
                missing.insert(role);
            }
        }
        Ok(missing)
    }

    /// Proposes the pending audit rows and, if `with_usage` is set, the names of the tokens used.
    async fn flush_audit(&self, replica: &Replica, with_usage: bool) {
        let rows = self.denials.take();
        let used = if with_usage { std::mem::take(&mut *self.used()) } else { BTreeSet::new() };
        let pending = [
            (!rows.is_empty()).then(|| Command::Audit { rows: rows.clone() }),
            (!used.is_empty()).then(|| Command::UseTokens { names: used.iter().cloned().collect() }),
        ];
        let commands: Vec<Command> = pending.into_iter().flatten().collect();
        if commands.is_empty() {
            return;
        }
        if let Err(error) = replica.propose(Lane::Backlog, commands).await {
            tracing::warn!(%error, "cannot write audit rows; will retry");
            // Retry at the next flush: a duplicate row is better than a lost one.
            rows.into_iter().for_each(|row| self.denials.put(row));
            self.used().extend(used);
        }
    }
}
