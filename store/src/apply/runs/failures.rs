//! Keeps count of failed work that nobody has dealt with, and evicts the oldest beyond the namespace's quota. Besides
//! dead letters, that is failed workflow runs and fan-outs.
//!
//! An eviction is a purge: the run stays until its task's retention removes it.

use campanile_model::{JobCounts, Rule, Run, limits};
use campanile_seam::sometimes;

use crate::apply::context::Apply;
use crate::dead_letters::is_failure;
use crate::error::StoreResult;
use crate::schema::{self, FailureRow, RunBlob};

/// What a run's rows are counted as, without its payload and errors.
const RUN_BYTES: usize = 256;
/// The most runs that one failure evicts. After a quota was lowered, further failures evict the rest.
const EVICTED_AT_ONCE: usize = 16;

impl Apply<'_> {
    /// Counts a finished run if it has failed, after making room for it.
    pub(super) fn add_failure(&mut self, run: &Run, namespace: &str) -> StoreResult<()> {
        if !self.level().has(Rule::KeptFailures) || !is_failure(run, self.level()) {
            return Ok(());
        }
        let bytes = self.stored_bytes(run)? as u64;
        self.evict_failures(namespace, bytes)?;
        schema::set_failure(self.overlay, namespace, run, Some(&FailureRow { bytes }));
        self.update_job_counts(namespace, |counts| {
            counts.failed += 1;
            counts.failed_bytes += bytes;
            counts.failed_since = counts.failed_since.min(run.finished_at.unwrap_or_default());
        })?;
        if run.details.is_counted {
            self.update_task_counts(run.task, |counts| counts.failed += 1)?;
        }
        Ok(())
    }

    /// Stops counting a failed run. Returns whether it was counted.
    pub fn remove_failure(&mut self, run: &Run, namespace: &str) -> StoreResult<bool> {
        if !self.level().has(Rule::KeptFailures) || !is_failure(run, self.level()) {
            return Ok(false);
        }
        let Some(FailureRow { bytes }) = schema::failure(&self.read(), namespace, run)? else { return Ok(false) };
        schema::set_failure(self.overlay, namespace, run, None);
        self.update_job_counts(namespace, |counts| {
            counts.failed -= 1;
            counts.failed_bytes -= bytes;
        })?;
        if run.details.is_counted {
            self.update_task_counts(run.task, |counts| counts.failed -= 1)?;
        }
        Ok(true)
    }

    /// Evicts the oldest failed runs until one more of this size fits the quota.
    fn evict_failures(&mut self, namespace: &str, bytes: u64) -> StoreResult<()> {
        let quota = self.cached.namespaces[namespace].row.quota();
        for _ in 0..EVICTED_AT_ONCE {
            let JobCounts { failed, failed_bytes, failed_since, .. } = self.job_counts(namespace)?;
            if failed < quota.dead_letters.unwrap_or(limits::DEAD_LETTERS)
                && failed_bytes + bytes <= quota.dead_letter_bytes.unwrap_or(limits::DEAD_LETTER_BYTES)
            {
                break;
            }
            let oldest = schema::failures(&self.read(), namespace, failed_since).next();
            let Some(oldest) = oldest.transpose()? else { break };
            sometimes!(DeadLetterEvicted);
            let run = schema::required_finished_run(&self.read(), oldest)?;
            self.remove_dead_letter(&run, namespace)?;
            self.update_job_counts(namespace, |counts| {
                counts.evicted += 1;
                counts.failed_since = run.finished_at.unwrap_or_default();
            })?;
            self.record_activity(namespace, |activity| activity.evicted += 1);
        }
        Ok(())
    }

    /// Estimates how much space keeping the run takes.
    fn stored_bytes(&self, run: &Run) -> StoreResult<usize> {
        let blob =
            |is_stored: bool, kind| if is_stored { schema::run_blob(&self.read(), run.id, kind) } else { Ok(None) };
        // A one-time task stays for its run.
        let spec = if run.details.is_counted { None } else { schema::spec(&self.read(), run.task, run.version)? };
        let blobs = [
            blob(run.own_payload, RunBlob::Payload)?,
            blob(run.details.has_stack, RunBlob::Stack)?,
            blob(run.details.has_output_tail, RunBlob::OutputTail)?,
        ];
        let blobs: usize = blobs.iter().flatten().map(|json| json.len()).sum();
        let errors: usize = run.attempts.iter().map(|attempt| attempt.error.len()).sum();
        let labels: usize = run.details.labels.iter().map(|(key, value)| key.len() + value.len()).sum();
        let steps = self.journal_of(run)?.map_or(0, |journal| journal.bytes as usize);
        Ok(RUN_BYTES + steps + blobs + errors + labels + spec.map_or(0, |spec| spec.bytes()))
    }

    /// Forgets the counts and the failures of a namespace that is deleted. Its runs are removed later, with their tasks.
    pub fn delete_namespace_failures(&mut self, namespace: &str) -> StoreResult<()> {
        schema::delete_namespace_failures(self.overlay, namespace);
        self.update_job_counts(namespace, |counts| *counts = JobCounts::default())
    }
}
