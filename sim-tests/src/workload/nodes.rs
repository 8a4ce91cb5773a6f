//! Sends the requests of a workload to one node after another.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use campanile_client::{Client, Error, ErrorKind};
use campanile_model::{Level, Rule};

use super::clients::connect;

/// The delay between retries and between polls.
pub const RETRY_DELAY: Duration = Duration::from_millis(400);

/// API addresses. The next request goes to the first one.
#[derive(Clone)]
pub struct Nodes {
    addresses: VecDeque<String>,
    namespace: &'static str,
    /// The feature level that was last read.
    level: Level,
}

impl Nodes {
    pub fn new(addresses: Vec<String>, namespace: &'static str) -> Self {
        Self { addresses: addresses.into(), namespace, level: Level::FIRST }
    }

    pub fn rotate(&mut self) {
        self.addresses.rotate_left(1);
    }

    /// Sends one request to one node. After a transient error, the next request goes to another node.
    pub async fn call_once<T, F>(&mut self, call: impl FnOnce(Client) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let result = match connect(self.addresses.front().map_or("", String::as_str), self.namespace) {
            Ok(client) => call(client).await,
            Err(error) => Err(error),
        };
        if result.as_ref().is_err_and(is_transient) {
            self.rotate();
        }
        result
    }

    /// Returns whether the cluster's feature level has a rule.
    pub async fn has(&mut self, rule: Rule) -> Result<bool, Error> {
        if !self.level.has(rule) {
            self.level = self.call_with_retry(|client| async move { client.cluster().await }).await?.level;
        }
        Ok(self.level.has(rule))
    }

    /// Returns whether the cluster gets a rule before `stop` is set. A lost voter with the old build keeps the level
    /// down for good.
    pub async fn wait_for(&mut self, rule: Rule, stop: &AtomicBool) -> Result<bool, Error> {
        while !self.has(rule).await? {
            if stop.load(Ordering::Relaxed) {
                return Ok(false);
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        Ok(true)
    }

    /// Tries one node after another until the call succeeds or is rejected permanently.
    pub async fn call_with_retry<T, F>(&mut self, call: impl Fn(Client) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        loop {
            match self.call_once(&call).await {
                Err(error) if is_transient(&error) => tokio::time::sleep(RETRY_DELAY).await,
                result => return result,
            }
        }
    }
}

/// Turns a rejection with this code into `None`.
pub fn unless<T>(code: &str, result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(error) if error.code() == Some(code) => Ok(None),
        result => result.map(Some),
    }
}

/// Returns whether the same request may succeed later, or at another node.
pub fn is_transient(error: &Error) -> bool {
    let problem = error.problem().filter(|_| error.kind() == ErrorKind::Refused);
    problem.is_none_or(|problem| problem.retryable || problem.code == "namespace_closing")
}
