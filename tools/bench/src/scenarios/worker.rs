//! The benchmarks' worker. It sends prepared requests over one connection, to leave the processors to the nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use campanile_model::Millis;
use campanile_model::api::{
    BeatRun, ClaimRequest, ClaimResponse, ClaimedAttempt, CompleteRequest, Completed, CompletedRun, Held, RetryAsked,
    RunReport, WorkResult,
};
use http::StatusCode;

use crate::load::{Connection, Endpoint};

pub(super) const QUEUE: &str = "work";
const CLAIMS: &str = "/v1/namespaces/default/claims";
const COMPLETIONS: &str = "/v1/namespaces/default/completions";

/// A minimal worker that completes its runs without doing any work, so one connection is enough.
pub(super) struct BenchWorker {
    connection: Connection,
    name: String,
    /// With `n`, permanently fails each `n`th run of a claim, from the first.
    pub fails_one_in: Option<usize>,
}

impl BenchWorker {
    pub async fn connect(nodes: &[String], number: usize) -> Result<Self> {
        let connection = Connection::open(&nodes[number % nodes.len()], Endpoint::Single).await?;
        Ok(Self { connection, name: format!("hand-{number}"), fails_one_in: None })
    }

    async fn post<T: serde::de::DeserializeOwned>(
        &mut self,
        path: &'static str,
        body: &impl serde::Serialize,
    ) -> Result<T> {
        let (status, response) = self.connection.post_to(path, Bytes::from(serde_json::to_vec(body)?)).await?;
        ensure!(status == StatusCode::OK, "{path} returned {status}: {}", String::from_utf8_lossy(&response));
        serde_json::from_slice(&response).context("parsing the response to a worker request")
    }

    pub async fn claim(&mut self, max: u32, wait: Millis) -> Result<Vec<ClaimedAttempt>> {
        let request = ClaimRequest { max, wait, ..ClaimRequest::new(self.name.clone(), vec![QUEUE.into()]) };
        let claimed: ClaimResponse = self.post(CLAIMS, &request).await?;
        Ok(claimed.runs)
    }

    /// Does runs one at a time, and counts them in `done`. It names its claims and confirms each run, as the SDKs do.
    /// While there are runs, one call completes a run, confirms the next and claims a third.
    pub async fn work_singly(mut self, done: Arc<AtomicU64>) -> Result<()> {
        let mut finished: Vec<Held> = Vec::new();
        let mut claimed: Vec<Held> = Vec::new();
        for number in 0_u64.. {
            let mut request = ClaimRequest::new(self.name.clone(), vec![QUEUE.into()]);
            request.claim_id = Some(number.to_string());
            request.wait = Millis::from_secs(10);
            request.completions = finished.iter().map(success).collect();
            request.heartbeats = claimed.iter().map(heartbeat).collect();
            let response: ClaimResponse = self.post(CLAIMS, &request).await?;
            check_completions(&response.completions)?;
            done.fetch_add(response.completions.len() as u64, Ordering::Relaxed);
            finished = claimed;
            claimed = response.runs.iter().map(|run| Held { run: run.run, token: run.token }).collect();
        }
        Ok(())
    }

    pub async fn complete(&mut self, runs: &[ClaimedAttempt]) -> Result<()> {
        let fails_one_in = self.fails_one_in;
        let done = |(index, run): (usize, &ClaimedAttempt)| {
            let fails = fails_one_in.is_some_and(|one_in| index.is_multiple_of(one_in));
            RunReport {
                retry: fails.then_some(RetryAsked::Never),
                ..RunReport::new(run.run, run.token, if fails { WorkResult::Fail } else { WorkResult::Succeed })
            }
        };
        let request = CompleteRequest { worker: self.name.clone(), runs: runs.iter().enumerate().map(done).collect() };
        check_completions(&self.post::<Completed>(COMPLETIONS, &request).await?.runs)
    }
}

fn heartbeat(&Held { run, token }: &Held) -> BeatRun {
    BeatRun::new(run, token)
}

fn success(&Held { run, token }: &Held) -> RunReport {
    RunReport::new(run, token, WorkResult::Succeed)
}

fn check_completions(runs: &[CompletedRun]) -> Result<()> {
    let refused = runs.iter().find(|run| run.status != 200);
    ensure!(refused.is_none(), "a completion was rejected: {refused:?}");
    Ok(())
}
