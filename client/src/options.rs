//! Client options and their builder. The default timeouts and retries outlast a leader election.

use std::fmt;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use campanile_model::text::without_bom;
use http::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue};

use crate::error::{Error, ErrorKind, Result};
use crate::proxy::Proxy;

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
    /// Headers sent with every request: the token, the audit reason and the request id.
    pub headers: HeaderMap,
    /// CA certificates in PEM format, trusted instead of the public web roots.
    pub ca: Option<String>,
    /// The file that `ca` was read from.
    pub ca_file: Option<PathBuf>,
    pub token_source: Option<TokenSource>,
    pub proxy: Option<Proxy>,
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
    // The error must not quote the token, which may be a real secret with a typo.
    let invalid = |_| Error::new(ErrorKind::InvalidRequest, "the token contains invalid characters");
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
            ca_file: None,
            token_source: None,
            proxy: None,
        }
    }
}

/// Builds a [`Client`](crate::Client) with custom options.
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

    /// Sets the namespace that the client works in. Default: `default`.
    pub fn namespace(mut self, namespace: impl Into<String>) -> Self {
        self.options.namespace = namespace.into();
        self
    }

    /// Sets the time limit for a whole call, including retries and back-off. Default: 30 s.
    ///
    /// Membership changes get at least 70 s, and a claim gets at least its wait time plus 10 s. Long polls for run
    /// events or logs get their wait time on top of the limit.
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.options.deadline = deadline;
        self
    }

    /// Sets how long to wait for one endpoint before trying the next. Default: 10 s.
    ///
    /// A write that is not safe to resend fails at this timeout with [`ErrorKind::OutcomeUnknown`].
    pub fn attempt_timeout(mut self, timeout: Duration) -> Self {
        self.options.attempt_timeout = timeout;
        self
    }

    /// Sets how long opening a connection may take. Default: 2 s.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.options.connect_timeout = timeout;
        self
    }

    /// Sets how many times the client backs off and starts another round over the endpoints. Default: 4.
    pub fn retries(mut self, retries: u32) -> Self {
        self.options.retries = retries;
        self
    }

    /// Sets the first back-off delay, which doubles with each retry, and the maximum delay. Defaults: 100 ms and 5 s.
    ///
    /// A node's `Retry-After` header can lengthen a delay, but never beyond `max`.
    pub fn back_off(mut self, initial: Duration, max: Duration) -> Self {
        self.options.back_off_initial = initial;
        self.options.back_off_max = max;
        self
    }

    /// Sets how many idle connections are kept open to each endpoint. Default: 256.
    pub fn idle_connections(mut self, connections: usize) -> Self {
        self.options.idle_connections = connections;
        self
    }

    /// Sets the bearer token (`cmp_…`) that authenticates the client. Fails if it is not a valid header value.
    pub fn token(self, token: &str) -> Result<Self> {
        Ok(self.header(AUTHORIZATION, bearer(token)?))
    }

    /// Calls `source` for a token before every request, so that an expiring token can be refreshed. The source should
    /// cache a token that is expensive to get. If the source fails, the request is not sent, and the usual retries
    /// apply.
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

    /// Sets the reason that the audit log and a task's history record for this client's requests. Fails if it is not a
    /// valid header value.
    pub fn reason(self, reason: &str) -> Result<Self> {
        self.text_header("campanile-reason", reason)
    }

    /// Sets the name that a task's history records for this client's changes while authentication is off. Fails if it
    /// is not a valid header value.
    pub fn user(self, name: &str) -> Result<Self> {
        self.text_header("campanile-user", name)
    }

    /// Sets the request id that the audit log records for this client's requests. Fails if it is not a valid header
    /// value.
    pub fn request_id(self, id: &str) -> Result<Self> {
        self.text_header("x-request-id", id)
    }

    fn text_header(self, header: &'static str, text: &str) -> Result<Self> {
        let value = HeaderValue::from_bytes(text.as_bytes()).map_err(|error| {
            Error::new(ErrorKind::InvalidRequest, format!("{text:?} is not a valid HTTP header value"))
                .with_source(error)
        })?;
        Ok(self.header(HeaderName::from_static(header), value))
    }

    fn header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.options.headers.insert(name, value);
        self
    }

    /// Reaches the nodes through the forward proxy at `http://[user:password@]host[:port]`. Fails if the URL has
    /// another form. The client reads no environment variable, such as `HTTP_PROXY`.
    pub fn proxy(mut self, url: &str) -> Result<Self> {
        self.options.proxy = Some(Proxy::parse(url)?);
        Ok(self)
    }

    /// Verifies the nodes' TLS certificates against these CA certificates (PEM) instead of the public web roots.
    pub fn ca(mut self, pem: impl Into<String>) -> Self {
        self.options.ca = Some(pem.into());
        self.options.ca_file = None;
        self
    }

    /// Like [`Self::ca`], with a file that each new connection reads again. So the client follows a change of the CA
    /// without a restart. While the file is unusable, the last good content applies.
    pub fn ca_file(mut self, path: impl Into<PathBuf>) -> Result<Self> {
        let path = path.into();
        let pem = std::fs::read_to_string(&path);
        let pem = pem.map_err(|error| Error::new(ErrorKind::InvalidRequest, format!("{}: {error}", path.display())))?;
        self.options.ca = Some(pem);
        self.options.ca_file = Some(path);
        Ok(self)
    }
}
