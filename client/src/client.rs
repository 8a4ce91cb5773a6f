//! The [`Client`] type and its constructors. The API methods are in one module for each resource.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderName, HeaderValue, Request, Response};
use http_body_util::Full;
use hyper::body::Body;

use crate::call::{Call, Reply};
use crate::error::{Error, ErrorKind, Result};
use crate::options::{ClientBuilder, Options};
use crate::path::PathBuilder;
use crate::sender::Sender;
use crate::transport::Transport;

/// A client for a Campanile cluster. It is cheap to clone, and clones share their connections.
#[derive(Clone, Debug)]
pub struct Client {
    sender: Arc<Sender>,
    namespace: Arc<str>,
    /// The `traceparent` header to send with every request.
    trace: Option<HeaderValue>,
    #[cfg(not(madsim))]
    pub(crate) worker_threads: Option<campanile_seam::Threads>,
}

impl Client {
    /// Creates a client with default options for the nodes at `endpoints` (`host:port`, `http://host:port` or
    /// `https://host:port`, with a path if the API is under a prefix). Opens no connection yet.
    /// Fails if the list is empty or an endpoint is malformed.
    pub fn new(endpoints: Vec<String>) -> Result<Self> {
        ClientBuilder::new(endpoints).build()
    }

    /// Returns a builder for a client with custom options, such as a token or timeouts.
    pub fn builder(endpoints: impl IntoIterator<Item = impl Into<String>>) -> ClientBuilder {
        ClientBuilder::new(endpoints.into_iter().map(Into::into).collect())
    }

    /// Creates a client that calls a service in this process, usually the router of an embedded node. It opens no
    /// connection.
    pub fn in_process<S, B>(service: S) -> Self
    where
        S: tower::Service<Request<Full<Bytes>>, Response = Response<B>, Error = Infallible>,
        S: Clone + Send + Sync + 'static,
        S::Future: Send + 'static,
        B: Body<Data = Bytes> + Send + 'static,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let sender = Sender::in_process(Transport::in_process(service));
        Self {
            sender: Arc::new(sender),
            namespace: Options::default().namespace.into(),
            trace: None,
            #[cfg(not(madsim))]
            worker_threads: None,
        }
    }

    /// Makes the workers that are spawned with this client run on these threads, apart from their handlers.
    #[cfg(not(madsim))]
    #[doc(hidden)]
    pub fn with_worker_threads(self, threads: campanile_seam::Threads) -> Self {
        Self { worker_threads: Some(threads), ..self }
    }

    /// Returns a clone of this client that works in another namespace.
    pub fn with_namespace(&self, namespace: &str) -> Self {
        Self { namespace: namespace.into(), ..self.clone() }
    }

    /// Returns a clone of this client that sends this `traceparent` (W3C Trace Context) with every request. Runs of the
    /// tasks that it creates or triggers pass the trace on to their webhook receivers and workers.
    pub fn with_trace(&self, traceparent: &str) -> Result<Self> {
        let trace = HeaderValue::from_str(traceparent).map_err(|error| {
            Error::new(ErrorKind::InvalidRequest, format!("{traceparent:?} is not a valid traceparent"))
                .with_source(error)
        })?;
        Ok(Self { trace: Some(trace), ..self.clone() })
    }

    /// Returns the `host:port` of each endpoint.
    #[doc(hidden)]
    pub fn addresses(&self) -> Vec<String> {
        self.sender.addresses()
    }

    /// Returns the namespace that this client works in.
    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    #[cfg(not(madsim))]
    pub(crate) fn with_own_connections(&self) -> Result<Option<Self>> {
        Ok(self.sender.with_own_connections()?.map(|sender| Self { sender: Arc::new(sender), ..self.clone() }))
    }

    pub(crate) async fn send(&self, mut call: Call) -> Result<Reply> {
        if let Some(trace) = &self.trace {
            call.headers.insert(HeaderName::from_static("traceparent"), trace.clone());
        }
        self.sender.send(&call).await
    }

    /// Starts a path with `/v1/namespaces/{namespace}`.
    pub(crate) fn namespace_path(&self) -> PathBuilder {
        PathBuilder::new("/v1/namespaces").segment(&self.namespace)
    }
}

impl ClientBuilder {
    /// Builds the client. Opens no connection yet. Fails if there is no endpoint, if an endpoint is not `host:port`,
    /// `http://host:port` or `https://host:port`, or if the CA certificates are invalid.
    pub fn build(self) -> Result<Client> {
        let namespace = self.options.namespace.as_str().into();
        Ok(Client {
            sender: Arc::new(Sender::new(&self.endpoints, self.options)?),
            namespace,
            trace: None,
            #[cfg(not(madsim))]
            worker_threads: None,
        })
    }
}
