//! Sends the requests of a workload to one node after another.

use std::collections::VecDeque;
use std::time::Duration;

use campanile_client::{Client, Error, ErrorKind};
use campanile_model::RunId;
use campanile_model::api::{RetryRequest, Triggered};

use super::clients::connect;

/// The delay between retries and between polls.
pub const RETRY_DELAY: Duration = Duration::from_millis(400);

/// API addresses. The next request goes to the first one.
#[derive(Clone)]
pub struct Nodes {
    addresses: VecDeque<String>,
    namespace: &'static str,
}

impl Nodes {
    pub fn new(addresses: Vec<String>, namespace: &'static str) -> Self {
        Self { addresses: addresses.into(), namespace }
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

/// Retries a run. If the cluster asks whether to repeat results or to keep them, keeps them.
pub async fn retry_keeping_results(
    client: Client,
    run: RunId,
    request: &RetryRequest,
    key: Option<&str>,
) -> Result<Triggered, Error> {
    let mut request = request.clone();
    loop {
        let answer = client.retry_run(run, &request, key).await;
        let text = answer.as_ref().err().map(Error::to_string).unwrap_or_default();
        let list = text.split_once("the results of these steps").and_then(|(_, rest)| rest.split([':', ';']).nth(1));
        let names = list.into_iter().flat_map(|list| list.split(',')).map(|name| name.trim().to_owned());
        let names: Vec<String> = names.filter(|name| !request.keep.contains(name)).collect();
        if names.is_empty() {
            return answer;
        }
        request.keep.extend(names);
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
