//! Hooks, which turn signed webhooks into events.

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::Labels;
use crate::codec::extended_layout;

/// Turns signed webhooks into events.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct HookSpec {
    /// The type of the events.
    #[serde(rename = "type")]
    pub kind: String,
    #[serde(default)]
    pub scheme: SignatureScheme,
    /// The name of the namespace's secret that signs the requests.
    #[serde(deserialize_with = "super::secrets::name")]
    pub secret: String,
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    pub labels: Labels,
    /// The header whose value is the event's id, such as `x-github-delivery`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id_header: Option<String>,
    /// For the scheme `hmac`: what is signed, and where the signature is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hmac: Option<HookHmac>,
}

extended_layout! { HookSpec, [kind, scheme, secret, labels], [id_header, hmac] }

impl HookSpec {
    pub fn new(kind: impl Into<String>, scheme: SignatureScheme, secret: impl Into<String>) -> Self {
        Self { kind: kind.into(), scheme, secret: secret.into(), labels: Labels::new(), id_header: None, hmac: None }
    }
}

/// How a webhook's sender signs its requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum SignatureScheme {
    /// The headers `webhook-id`, `webhook-timestamp` and `webhook-signature`, or the same with `svix-`.
    #[default]
    #[serde(alias = "standard", alias = "standard-webhooks", alias = "svix")]
    StandardWebhooks,
    /// The header `X-Hub-Signature-256`.
    Github,
    /// The header `Stripe-Signature`.
    Stripe,
    /// The headers `X-Slack-Signature` and `X-Slack-Request-Timestamp`.
    Slack,
    /// An HMAC as the hook's `hmac` describes it.
    Hmac,
}

/// How a sender signs with an HMAC. The signature may be hexadecimal or base64.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct HookHmac {
    /// The header that has the signature.
    pub header: String,
    #[serde(default)]
    pub algorithm: HmacAlgorithm,
    /// The text before the signature, such as `sha256=`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// The header that has the time of the request. The signature must cover it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timestamp_header: Option<String>,
    /// What is signed: a text with `{timestamp}` or `{id}` that ends in `{body}`. Default: `{timestamp}.{body}`, or
    /// `{body}` without a `timestamp_header`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signed: Option<String>,
}

impl HookHmac {
    /// Returns `signed`, or its default.
    #[doc(hidden)]
    pub fn template(&self) -> &str {
        self.signed.as_deref().unwrap_or(if self.timestamp_header.is_some() { "{timestamp}.{body}" } else { "{body}" })
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum HmacAlgorithm {
    Sha1,
    #[default]
    Sha256,
    Sha512,
}
