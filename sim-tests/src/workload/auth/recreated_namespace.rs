//! Deletes and re-creates a namespace. Tokens for the old namespace must not work in the new one, and its secrets must
//! be gone.

use std::collections::VecDeque;
use std::sync::atomic::AtomicBool;

use campanile_model::Grant;
use campanile_model::api::SecretBody;
use futures::future::join_all;

use super::{QUEUE, SECRET_PREFIX, call_with_retry, connect, put_queue, restricted_roles};
use crate::history::{AuthEvent, Event};
use crate::workload::recorder::Recorder;

const RECREATED_NAMESPACE: &str = "annex";

/// Creates the namespace, runs the probe, and deletes the namespace even if `stop` is set meanwhile.
pub(super) async fn run(nodes: &mut VecDeque<String>, stop: &AtomicBool, round: &str, recorder: &Recorder) {
    if call_with_retry(nodes, stop, |client| async move { client.create_namespace(RECREATED_NAMESPACE).await })
        .await
        .is_none()
    {
        return;
    }
    probe_old_token_and_secret(nodes, stop, format!("{round}-lodger"), recorder).await;
    let never_stop = AtomicBool::new(false);
    call_with_retry(
        nodes,
        &never_stop,
        |client| async move { client.delete_namespace(RECREATED_NAMESPACE, true).await },
    )
    .await;
}

/// Creates a token and a secret, re-creates the namespace, and checks whether either has survived.
async fn probe_old_token_and_secret(
    nodes: &mut VecDeque<String>,
    stop: &AtomicBool,
    name: String,
    recorder: &Recorder,
) {
    let grant = Grant { role: "operator".into(), namespace: Some(RECREATED_NAMESPACE.into()), queues: Vec::new() };
    let Some(key) = restricted_roles::create_token(nodes, stop, name.clone(), grant).await else { return };
    // No retry: a second request might apply after the old namespace is deleted.
    let secret = SecretBody::new(format!("{SECRET_PREFIX}{name}"));
    let has_secret = async { connect(&nodes[0], RECREATED_NAMESPACE)?.put_secret(QUEUE, &secret).await }.await.is_ok();
    if call_with_retry(nodes, stop, |client| async move { client.delete_namespace(RECREATED_NAMESPACE, true).await })
        .await
        .is_none()
        || call_with_retry(nodes, stop, |client| async move { client.create_namespace(RECREATED_NAMESPACE).await })
            .await
            .is_none()
    {
        return;
    }
    recorder.record(Event::Access(AuthEvent::Revoked { token: name.clone() }));
    let tries = nodes.iter().map(async |node| {
        let sent_at = recorder.now();
        let outcome = put_queue(node, &key, RECREATED_NAMESPACE, 1).await;
        recorder.record(Event::Access(AuthEvent::UsedRevoked { token: name.clone(), sent_at, outcome }));
    });
    join_all(tries).await;
    let secrets = async { connect(&nodes[0], RECREATED_NAMESPACE)?.list_secrets().await }.await;
    if let Ok(secrets) = secrets
        && has_secret
    {
        recorder.record(Event::Access(AuthEvent::SecretsAfterRecreate { secrets: secrets.len() }));
    }
}
