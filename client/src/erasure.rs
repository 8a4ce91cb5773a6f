//! Erases the data of the runs with given labels.

use std::time::Duration;

use campanile_model::Labels;
use campanile_model::api::{EraseRequest, ErasedRuns};
use http::Method;
use tokio::time::Instant;

use crate::call::{Call, Idempotency};
use crate::client::Client;
use crate::error::Result;

/// The pause before an erasure is repeated for its live runs.
const REPEAT_DELAY: Duration = Duration::from_millis(500);

impl Client {
    /// Cancels the runs that have all these labels, and erases their payloads, results, errors, progress, steps and logs.
    ///
    /// Waits up to `timeout` for live runs to end. The result lists the runs that still have their data.
    pub async fn erase(&self, run_labels: Labels, timeout: Duration) -> Result<ErasedRuns> {
        let started_at = Instant::now();
        loop {
            let result = self.erase_all_pages(EraseRequest::new(run_labels.clone())).await?;
            if !result.has_live_runs() || started_at.elapsed() >= timeout {
                return Ok(result);
            }
            tokio::time::sleep(REPEAT_DELAY).await;
        }
    }

    /// Goes through an erasure's pages once, and adds their results up.
    pub async fn erase_all_pages(&self, mut request: EraseRequest) -> Result<ErasedRuns> {
        let mut total = ErasedRuns::default();
        loop {
            let page = self.erase_runs(&request).await?;
            total.erased += page.erased;
            total.remaining.extend(page.remaining);
            request.page_token = page.next_page_token;
            if request.page_token.is_none() {
                return Ok(total);
            }
        }
    }

    /// Erases one page of runs. Most callers want [`Self::erase`].
    pub async fn erase_runs(&self, request: &EraseRequest) -> Result<ErasedRuns> {
        let target = self.namespace_path().literal("/runs:erase").finish();
        self.send(Call::new(Method::POST, target, Idempotency::Idempotent).json(request)?).await?.json()
    }
}
