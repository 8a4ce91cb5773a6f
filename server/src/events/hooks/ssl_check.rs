//! Recognises the unsigned request with which Slack checks a server's certificate.

use bytes::Bytes;
use futures::{Stream, StreamExt};
use http::HeaderMap;

use crate::events::cloudevents::{FORM, media_type};

const MAX_BYTES: usize = 1024;

/// Returns whether a request is an unsigned form with `ssl_check=1`, and no other field but `token`. It never reads the
/// body of a request that has a signature.
pub async fn is_ssl_check<E>(headers: &HeaderMap, chunks: &mut (impl Stream<Item = Result<Bytes, E>> + Unpin)) -> bool {
    let content_type = headers.get("content-type").and_then(|value| value.to_str().ok());
    if headers.contains_key("x-slack-signature") || media_type(content_type) != FORM {
        return false;
    }
    let mut body = Vec::<u8>::new();
    while let Some(chunk) = chunks.next().await {
        match chunk {
            Ok(chunk) if body.len() + chunk.len() <= MAX_BYTES => body.extend_from_slice(&chunk),
            _ => return false,
        }
    }
    let fields: Vec<_> = form_urlencoded::parse(&body).filter(|(name, _)| name != "token").collect();
    matches!(fields.as_slice(), [(name, value)] if name == "ssl_check" && value == "1")
}
