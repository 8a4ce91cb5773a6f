//! Serves the OpenAPI document, and the pages that explain error codes.

#[cfg(all(test, feature = "openapi"))]
mod derive;
mod generators;

use std::sync::LazyLock;

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use campanile_model::Code;
use http::header::{CONTENT_TYPE, HeaderValue};
use serde_json::{Value, json};

use super::{Api, ServiceResult};
use crate::service::ServiceError;
use crate::transport::common::extract::Segments;

const COMMITTED: &str = include_str!("../../../../openapi.json");

/// Serves the OpenAPI 3.1 document. It requires a token only if this node has authentication on. The route is public,
/// so the document is built once and cached.
pub async fn document(State(api): State<Api>) -> ServiceResult<Response> {
    let text =
        cached_document(api.service.auth.is_enabled()).map_err(|error| ServiceError::new(Code::Internal, error))?;
    let mut response = text.into_response();
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    Ok(response)
}

fn cached_document(auth_enabled: bool) -> Result<Bytes, String> {
    static WITH_AUTH: LazyLock<Result<Bytes, String>> = LazyLock::new(|| render(true));
    static WITHOUT_AUTH: LazyLock<Result<Bytes, String>> = LazyLock::new(|| render(false));
    if auth_enabled { WITH_AUTH.clone() } else { WITHOUT_AUTH.clone() }
}

fn render(auth_enabled: bool) -> Result<Bytes, String> {
    let mut document = read_document().map_err(|error| error.to_string())?;
    generators::adapt(&mut document);
    if !auth_enabled {
        document["security"] = json!([]);
    }
    serde_json::to_vec(&document).map(Bytes::from).map_err(|error| error.to_string())
}

/// Returns the document as a JSON value, before it is adapted to client generators.
pub fn read_document() -> serde_json::Result<Value> {
    serde_json::from_str(COMMITTED)
}

/// Serves the Markdown page of an error code.
pub async fn error_page(Segments(code): Segments<String>) -> Response {
    let Some(code) = Code::ALL.iter().copied().find(|known| known.as_str() == code) else {
        return ServiceError::new(Code::NotFound, format!("there is no error code {code:?}")).into_response();
    };
    let mut response = super::error_pages::page(code).into_response();
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/markdown; charset=utf-8"));
    response
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_document_is_cached() {
        assert_eq!(cached_document(true).unwrap().as_ptr(), cached_document(true).unwrap().as_ptr());
        assert_ne!(
            cached_document(true),
            cached_document(false),
            "without authentication the document requires no token"
        );
    }

    #[test]
    fn references_resolve_and_operation_ids_are_unique() {
        let document = read_document().unwrap();
        assert!(document["openapi"].as_str().unwrap().starts_with("3.1"));
        assert_eq!(document["components"]["securitySchemes"]["token"]["scheme"], "bearer");
        let schemas = &document["components"]["schemas"];
        let text = document.to_string();
        for reference in text.split("\"#/components/schemas/").skip(1) {
            let name = reference.split('"').next().unwrap();
            assert!(schemas.get(name).is_some(), "schema {name} is referenced but not defined");
        }
        let mut ids = BTreeSet::new();
        for (path, methods) in document["paths"].as_object().unwrap() {
            for operation in methods.as_object().unwrap().values() {
                assert!(ids.insert(operation["operationId"].as_str().unwrap()), "{path}: {}", operation["operationId"]);
                for parameter in operation["parameters"].as_array().into_iter().flatten() {
                    assert!(parameter["schema"].is_object(), "{path}: {parameter}");
                }
            }
        }
    }
}
