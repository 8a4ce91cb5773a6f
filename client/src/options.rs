//! How a client behaves, with defaults that survive a change of leader.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use campanile_model::text::without_bom;
use http::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue};

use crate::error::{Error, ErrorKind, Result};

#[derive(Clone, Debug)]
pub(crate) struct Options {
    pub namespace: String,
    pub deadline: Duration,
    pub attempt_timeout: Duration,
    pub connect_timeout: Duration,
    pub retries: u32,
    pub back_off_initial: Duration,
    pub back_off_max: Duration,
    pub idle_connections: usize,
    /// What goes with every request: the token, and why it is sent.
    pub headers: HeaderMap,
    /// Certificates in PEM form, instead of those that the web trusts.
    pub ca: Option<String>,
    pub token_source: Option<TokenSource>,
}

type TokenFuture = Pin<Box<dyn Future<Output = std::result::Result<String, String>> + Send>>;

/// See [`ClientBuilder::token_source`].
#[derive(Clone)]
pub(crate) struct TokenSource(Arc<dyn Fn() -> TokenFuture + Send + Sync>);

impl TokenSource {
    pub async fn authorization(&self) -> Result<HeaderValue> {
        let token = self.0().await;
        bearer(&token.map_err(|cause| Error::new(ErrorKind::Unreachable, format!("the token source failed: {cause}")))?)
    }
}

impl fmt::Debug for TokenSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenSource")
    }
}

fn bearer(token: &str) -> Result<HeaderValue> {
    // The error does not repeat the token: it may be a secret with a typo.
    let invalid = |_| Error::new(ErrorKind::InvalidRequest, "the token has characters that no token has");
    let mut value = HeaderValue::from_str(&format!("Bearer {}", without_bom(token).trim())).map_err(invalid)?;
    value.set_sensitive(true);
    Ok(value)
}

impl Default for Options {
    fn default() -> Self {
        Self {
            namespace: "default".into(),
            deadline: Duration::from_secs(30),
            attempt_timeout: Duration::from_secs(10),
            connect_timeout: Duration::from_secs(2),
            retries: 4,
            back_off_initial: Duration::from_millis(100),
            back_off_max: Duration::from_secs(5),
            idle_connections: 256,
            headers: HeaderMap::new(),
            ca: None,
            token_source: None,
        }
    }
}

/// Makes a [`Client`](crate::Client) with other options than the default ones.
///
/// ```
/// # fn main() -> Result<(), campanile_client::Error> {
/// use std::time::Duration;
/// use campanile_client::Client;
///
/// let client = Client::builder(["127.0.0.1:7701", "127.0.0.1:7702"])
///     .namespace("default")
///     .deadline(Duration::from_secs(5))
///     .retries(1)
///     .build()?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct ClientBuilder {
    pub(crate) endpoints: Vec<String>,
    pub(crate) options: Options,
}

impl ClientBuilder {
    pub(crate) fn new(endpoints: Vec<String>) -> Self {
        Self { endpoints, options: Options::default() }
    }

    /// The namespace that tasks and runs are looked for in (`default`).
    pub fn namespace(mut self, namespace: impl Into<String>) -> Self {
        self.options.namespace = namespace.into();
        self
    }

    /// The longest a call takes, all tries and pauses included (30 s). A change of the cluster's members is given at
    /// least 70 s, and who follows runs or logs as much more as a node is to wait for something new.
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.options.deadline = deadline;
        self
    }

    /// How long one endpoint is waited for before the call is tried elsewhere (10 s). A write that must not be
    /// repeated ends here with an unknown outcome.
    pub fn attempt_timeout(mut self, timeout: Duration) -> Self {
        self.options.attempt_timeout = timeout;
        self
    }

    /// How long a connection may take to open (2 s).
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.options.connect_timeout = timeout;
        self
    }

    /// How often the round of all endpoints is repeated after a pause (4).
    pub fn retries(mut self, retries: u32) -> Self {
        self.options.retries = retries;
        self
    }

    /// The first pause, doubled each time, and the longest one (100 ms, 5 s). A node's `Retry-After` makes a pause
    /// longer, but never longer than `max`.
    pub fn back_off(mut self, initial: Duration, max: Duration) -> Self {
        self.options.back_off_initial = initial;
        self.options.back_off_max = max;
        self
    }

    /// Idle connections kept open to each endpoint (256).
    pub fn idle_connections(mut self, connections: usize) -> Self {
        self.options.idle_connections = connections;
        self
    }

    /// The token by which the cluster knows who asks: `cmp_…`.
    pub fn token(self, token: &str) -> Result<Self> {
        Ok(self.header(AUTHORIZATION, bearer(token)?))
    }

    /// Asks `source` for the token before every request, so that a token that expires can be refreshed. The source should
    /// cache a token that is expensive to get. If it fails, the request is not sent, and is retried like any other.
    ///
    /// ```
    /// # fn main() -> Result<(), campanile_client::Error> {
    /// let client = campanile_client::Client::builder(["127.0.0.1:7701"])
    ///     .token_source(|| async { std::fs::read_to_string("/var/run/secrets/tokens/campanile") })
    ///     .build()?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn token_source<F, E>(mut self, source: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = std::result::Result<String, E>> + Send + 'static,
        E: fmt::Display,
    {
        self.options.token_source = Some(TokenSource(Arc::new(move || {
            let token = source();
            Box::pin(async { token.await.map_err(|error| error.to_string()) })
        })));
        self
    }

    /// Why it asks, for the cluster's audit.
    pub fn reason(self, reason: &str) -> Result<Self> {
        self.text_header("campanile-reason", reason)
    }

    /// By what the cluster's audit knows the requests of this client.
    pub fn request_id(self, id: &str) -> Result<Self> {
        self.text_header("x-request-id", id)
    }

    fn text_header(self, header: &'static str, text: &str) -> Result<Self> {
        let value = HeaderValue::from_str(text).map_err(|error| {
            Error::new(ErrorKind::InvalidRequest, format!("{text:?} cannot go with a request")).with_source(error)
        })?;
        Ok(self.header(HeaderName::from_static(header), value))
    }

    fn header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.options.headers.insert(name, value);
        self
    }

    /// Believes nodes for which these vouch (PEM), and not those that the web trusts.
    pub fn ca(mut self, pem: impl Into<String>) -> Self {
        self.options.ca = Some(pem.into());
        self
    }
}
