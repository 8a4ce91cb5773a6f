//! Programs of the first two releases.
#![allow(dead_code, reason = "the examples are compiled, not run")]

#[path = "../../../tests/compat/a1c7896/examples/outbox.rs"]
mod outbox;
#[path = "../../../tests/compat/a1c7896/examples/service.rs"]
mod service;
#[path = "../../../tests/compat/a1c7896/examples/worker.rs"]
mod worker;

/// Release 60dc9e7 returned this type under this name.
async fn digest(client: &campanile_client::Client) -> campanile_client::Result<(u64, String)> {
    let campanile_client::Digest { index, digest } = client.digest().await?;
    Ok((index, digest))
}
