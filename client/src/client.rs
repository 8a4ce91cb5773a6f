//! The client itself; the calls are grouped by what they concern, in `tasks`, `runs` and `cluster`.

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

/// A client of a cluster. Cheap to clone; clones share their connections.
#[derive(Clone, Debug)]
pub struct Client {
    sender: Arc<Sender>,
    namespace: Arc<str>,
    /// Goes with every request.
    trace: Option<HeaderValue>,
}

impl Client {
    /// A client with default options of a cluster whose nodes listen at `endpoints` (`http://host:port`, or
    /// `host:port`). Fails on an endpoint that is not one. Opens no connection.
    pub fn new(endpoints: Vec<String>) -> Result<Self> {
        ClientBuilder::new(endpoints).build()
    }

    /// A client with other options.
    pub fn builder(endpoints: impl IntoIterator<Item = impl Into<String>>) -> ClientBuilder {
        ClientBuilder::new(endpoints.into_iter().map(Into::into).collect())
    }

    /// A client of what answers requests in this process: the router of a node that is embedded in it. It opens no connection.
    pub fn in_process<S, B>(service: S) -> Self
    where
        S: tower::Service<Request<Full<Bytes>>, Response = Response<B>, Error = Infallible>,
        S: Clone + Send + Sync + 'static,
        S::Future: Send + 'static,
        B: Body<Data = Bytes> + Send + 'static,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let sender = Sender::in_process(Transport::in_process(service));
        Self { sender: Arc::new(sender), namespace: Options::default().namespace.into(), trace: None }
    }

    /// The same client, for another namespace.
    pub fn with_namespace(&self, namespace: &str) -> Self {
        Self { namespace: namespace.into(), ..self.clone() }
    }

    /// The same client, whose requests belong to this trace (`traceparent`, W3C Trace Context). Runs of the tasks that it makes
    /// or triggers give it on to their receivers and workers.
    pub fn with_trace(&self, traceparent: &str) -> Result<Self> {
        let trace = HeaderValue::from_str(traceparent).map_err(|error| {
            Error::new(ErrorKind::InvalidRequest, format!("{traceparent:?} is no traceparent")).with_source(error)
        })?;
        Ok(Self { trace: Some(trace), ..self.clone() })
    }

    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    pub(crate) async fn send(&self, mut call: Call) -> Result<Reply> {
        if let Some(trace) = &self.trace {
            call.headers.insert(HeaderName::from_static("traceparent"), trace.clone());
        }
        self.sender.send(&call).await
    }

    /// `/v1/namespaces/{namespace}`
    pub(crate) fn namespace_path(&self) -> PathBuilder {
        PathBuilder::new("/v1/namespaces").segment(&self.namespace)
    }
}

impl ClientBuilder {
    /// Fails on an endpoint that is not `http://host:port` or `https://host:port`. Opens no connection.
    pub fn build(self) -> Result<Client> {
        let namespace = self.options.namespace.as_str().into();
        Ok(Client { sender: Arc::new(Sender::new(&self.endpoints, self.options)?), namespace, trace: None })
    }
}
