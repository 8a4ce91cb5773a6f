//! Extracts the filters of lists: labels, states, and times that may be relative to now.

use std::collections::BTreeMap;

use axum::extract::FromRequestParts;
use campanile_model::{Code, Millis, RunState, Timestamp, limits};
use http::request::Parts;
use serde::de::{DeserializeOwned, IntoDeserializer};
use serde::{Deserialize, Deserializer};

use crate::service::ServiceError;
use crate::transport::common::extract::Params;

/// Like [`Params`], for a query that may also have several `label` parameters. `T` has no field for them, so the
/// handler's OpenAPI attribute lists the whole query.
pub struct Labelled<T>(pub T, pub Vec<(String, String)>);

/// Like [`Labelled`], for a query that may also have several `run_label` parameters.
pub struct RunLabelled<T>(pub Labelled<T>, pub Vec<(String, String)>);

impl<T: DeserializeOwned> Labelled<T> {
    fn parse(query: &str) -> Result<Self, ServiceError> {
        let (labels, others) = take_labels(query, "label")?;
        Ok(Self(Params::parse(&others)?.0, labels))
    }
}

/// Returns the keys and values of the parameters called `name`, and the rest of the query.
fn take_labels(query: &str, name: &str) -> Result<(Vec<(String, String)>, String), ServiceError> {
    let (labels, others): (Vec<_>, Vec<_>) = query.split('&').partition(|pair| pair.split('=').next() == Some(name));
    let invalid = |code, message: &str| ServiceError::field(code, name, message);
    if labels.len() > limits::LABELS {
        return Err(invalid(Code::LimitExceeded, &format!("a filter may have at most {} labels", limits::LABELS)));
    }
    let parse = |pair| {
        let label: String = Params::<BTreeMap<String, String>>::parse(pair)?.0.into_values().collect();
        let (key, value) =
            label.split_once('=').ok_or_else(|| invalid(Code::InvalidField, "a label filter must be key=value"))?;
        Ok((key.to_owned(), value.to_owned()))
    };
    Ok((labels.into_iter().map(parse).collect::<Result<_, ServiceError>>()?, others.join("&")))
}

impl<T: DeserializeOwned, S: Send + Sync> FromRequestParts<S> for Labelled<T> {
    type Rejection = ServiceError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ServiceError> {
        Self::parse(parts.uri.query().unwrap_or_default())
    }
}

impl<T: DeserializeOwned, S: Send + Sync> FromRequestParts<S> for RunLabelled<T> {
    type Rejection = ServiceError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ServiceError> {
        let (labels, others) = take_labels(parts.uri.query().unwrap_or_default(), "run_label")?;
        Ok(Self(Labelled::parse(&others)?, labels))
    }
}

/// States of runs, separated by commas.
#[derive(Clone, Debug, Default)]
pub struct States(pub Vec<RunState>);

impl<'de> Deserialize<'de> for States {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.split(',')
            .map(|state| RunState::deserialize(state.into_deserializer()))
            .collect::<Result<_, _>>()
            .map(Self)
    }
}

/// An instant, or a duration before now.
#[derive(Clone, Copy, Debug)]
pub enum PastTime {
    At(Timestamp),
    Ago(Millis),
}

impl PastTime {
    pub fn resolve(self, now: Timestamp) -> Timestamp {
        match self {
            Self::At(at) => at,
            Self::Ago(span) => now.saturating_sub(span),
        }
    }
}

impl<'de> Deserialize<'de> for PastTime {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let time = text.parse().map(Self::Ago).or_else(|_| text.parse().map(Self::At));
        time.map_err(|error| serde::de::Error::custom(format!("{error}; a duration such as 1h is accepted too")))
    }
}
