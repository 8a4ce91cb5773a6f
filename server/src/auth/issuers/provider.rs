//! Requests to an identity provider: for its keys, its endpoints (OpenID Connect Discovery), tokens and claims.

use std::time::Duration;

use axum::body::Body;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use campanile_model::text::percent_encode;
use campanile_seam as seam;
use http::header::{AUTHORIZATION, CONTENT_TYPE, USER_AGENT};
use http::{Request, StatusCode, request};
use http_body_util::{BodyExt, Limited};
use hyper_util::client::legacy::Client;
use serde::Deserialize;

use super::is_protected;
use crate::egress::{Connector, Egress, root_cause};

const TIMEOUT: Duration = Duration::from_secs(5);
const ANSWER_BYTES: usize = 256 << 10;

/// What a provider says about itself.
#[derive(Deserialize)]
pub(super) struct Metadata {
    issuer: String,
    pub authorization_endpoint: String,
    pub token_endpoint: String,
    pub userinfo_endpoint: Option<String>,
    pub revocation_endpoint: Option<String>,
    token_endpoint_auth_methods_supported: Option<Vec<String>>,
    #[serde(default)]
    pub authorization_response_iss_parameter_supported: bool,
}

/// A client's id, and its secret unless it is a public client.
pub(super) type ClientCredentials<'a> = (&'a str, Option<&'a str>);

pub(super) struct ProviderClient(Client<Connector, Body>);

pub(super) fn form<'a>(fields: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish()
}

impl ProviderClient {
    /// Requests are rare and a code is good for one only, so none is sent on a connection that may have gone stale.
    pub fn new(egress: Egress) -> Self {
        Self(Client::builder(seam::Executor).pool_max_idle_per_host(0).build(Connector::unrestricted(egress)))
    }

    async fn send(&self, request: request::Builder, body: String) -> Result<(StatusCode, String), String> {
        let request = request.header(USER_AGENT, concat!("campanile/", env!("CARGO_PKG_VERSION")));
        let request = request.body(Body::from(body)).map_err(|error| error.to_string())?;
        let exchange = async {
            let (head, body) = self.0.request(request).await.map_err(|error| root_cause(&error))?.into_parts();
            let body = Limited::new(body, ANSWER_BYTES).collect().await.map_err(|error| error.to_string())?;
            Ok((head.status, String::from_utf8(body.to_bytes().into()).map_err(|error| error.to_string())?))
        };
        seam::timeout(TIMEOUT, exchange).await.unwrap_or_else(|| Err("the request timed out".into()))
    }

    pub async fn get(&self, url: &str) -> Result<String, String> {
        match self.send(Request::get(url), String::new()).await? {
            (StatusCode::OK, text) => Ok(text),
            (status, _) => Err(format!("the issuer responded with {status}")),
        }
    }

    pub async fn discover(&self, issuer: &str) -> Result<Metadata, String> {
        let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
        let text = self.get(&url).await.map_err(|why| format!("{url}: {why}"))?;
        let found: Metadata = serde_json::from_str(&text).map_err(|error| format!("{url}: {error}"))?;
        if found.issuer != issuer {
            return Err(format!("{url} names the issuer {:?}, but --issuers has {issuer:?}", found.issuer));
        }
        let endpoints = [&found.authorization_endpoint, &found.token_endpoint].into_iter();
        if let Some(endpoint) = endpoints.chain(&found.revocation_endpoint).find(|endpoint| !is_protected(endpoint)) {
            return Err(format!("{url} names the endpoint {endpoint:?}, which is not an https URL"));
        }
        Ok(found)
    }

    pub async fn get_with_token(&self, url: &str, token: &str) -> Result<(StatusCode, String), String> {
        self.send(Request::get(url).header(AUTHORIZATION, format!("Bearer {token}")), String::new()).await
    }

    /// Posts a form to one of the provider's endpoints, as the client.
    pub async fn post(
        &self,
        metadata: &Metadata,
        url: &str,
        (id, secret): ClientCredentials<'_>,
        fields: &[(&str, &str)],
    ) -> Result<(StatusCode, String), String> {
        let mut request = Request::post(url).header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        let mut fields = fields.to_vec();
        let methods = metadata.token_endpoint_auth_methods_supported.as_ref();
        match secret {
            Some(secret) if methods.is_none_or(|all| all.iter().any(|method| method == "client_secret_basic")) => {
                let pair = format!("{}:{}", percent_encode(id), percent_encode(secret));
                request = request.header(AUTHORIZATION, format!("Basic {}", STANDARD.encode(pair)));
            }
            Some(secret) => fields.extend([("client_id", id), ("client_secret", secret)]),
            None => fields.push(("client_id", id)),
        }
        self.send(request, form(fields)).await
    }
}
