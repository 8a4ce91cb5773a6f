//! The keys of a cluster with authentication. Each node has a peer certificate and keys that encrypt secrets. This
//! module rotates both, node by node, while the cluster runs, and also tries to impersonate nodes.
//!
//! A rotation has three steps, and all nodes finish a step before any starts the next: trust the new keys as well as
//! the old ones, use the new keys, and stop trusting the old ones.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use campanile_model::NodeId;
use campanile_raft::{is_accepted_as_member, is_accepted_as_peer};
use campanile_seam::tls::{Identity, Tls, node_name};
use campanile_server::{Vault, VaultKeys};
use rand::RngExt;
use rand::rngs::SmallRng;

use crate::history::{AuthEvent, AuthOutcome, Event};
use crate::workload::auth::NAMESPACE;
use crate::workload::clients::connect;
use crate::workload::recorder::Recorder;

const STEPS_PER_ROTATION: u32 = 3;
/// Longer than a write that was encrypted with the old key needs to reach the leader.
const IN_FLIGHT_WAIT: Duration = Duration::from_secs(10);

/// The keys of one node. They survive restarts.
struct NodeKeys {
    tls: Tls,
    vault: Vault,
    step: u32,
}

/// The keys of all nodes. Clones share their state.
#[derive(Clone, Default)]
pub struct Keyring(Arc<Mutex<Inner>>);

#[derive(Default)]
struct Inner {
    by_node: BTreeMap<NodeId, NodeKeys>,
    /// The number of the oldest encryption key that has not been removed.
    oldest: u32,
}

/// Returns the certificate authorities that a node trusts after `step` steps, and the one that issued its certificate.
fn authorities(step: u32) -> (Vec<u32>, u32) {
    let old = step / STEPS_PER_ROTATION;
    let new = step / STEPS_PER_ROTATION + 1;
    match step % STEPS_PER_ROTATION {
        0 => (vec![old], old),
        1 => (vec![old, new], old),
        _ => (vec![old, new], new),
    }
}

fn tls_identity(node: NodeId, step: u32) -> Identity {
    let name = |authority: &u32| format!("authority {authority}");
    let (trusted, active) = authorities(step);
    Identity { name: node_name(node.0), issuer: name(&active), trusted_cas: trusted.iter().map(name).collect() }
}

/// Returns a node's encryption keys after `step` steps. Old keys stay until the leader reports that they are unused,
/// however many steps that takes.
fn vault_keys(step: u32, oldest: u32) -> VaultKeys {
    let (trusted, active) = authorities(step);
    let last = trusted.into_iter().max().unwrap_or_default();
    let keys = (oldest..=last).map(|number| (key_name(number), STANDARD.encode([number as u8; 32])));
    VaultKeys { active: key_name(active), keys: keys.collect() }
}

fn key_name(number: u32) -> String {
    format!("k{number}")
}

/// Converts the result of a peer call: accepted, rejected, or `None` for no response.
fn auth_outcome(accepted: Option<bool>) -> AuthOutcome {
    match accepted {
        Some(true) => AuthOutcome::Done,
        Some(false) => AuthOutcome::Refused { code: "forbidden".into() },
        None => AuthOutcome::Unknown,
    }
}

impl Keyring {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a node's keys. A new node starts at the step of the node that is furthest behind.
    pub fn keys_for(&self, node: NodeId) -> (Tls, Vault) {
        let Inner { by_node, oldest } = &mut *self.lock();
        let step = by_node.values().map(|keys| keys.step).min().unwrap_or(0);
        let keys = by_node.entry(node).or_insert_with(|| NodeKeys {
            tls: Tls::new(tls_identity(node, step)),
            vault: Vault::new(vault_keys(step, *oldest)).expect("the generated keys are valid"),
            step,
        });
        (keys.tls.clone(), keys.vault.clone())
    }

    /// Advances the node that is furthest behind by one step.
    fn advance(&self) {
        let Inner { by_node, oldest } = &mut *self.lock();
        let Some((node, keys)) = by_node.iter_mut().min_by_key(|(node, keys)| (keys.step, **node)) else { return };
        keys.step += 1;
        keys.tls.replace(tls_identity(*node, keys.step));
        keys.vault.replace(vault_keys(keys.step, *oldest)).expect("the generated keys are valid");
    }

    /// Returns the active encryption key if all nodes use the same one and older keys still exist.
    fn common_new_key(&self) -> Option<u32> {
        let Inner { by_node, oldest } = &*self.lock();
        let mut used = by_node.values().map(|keys| authorities(keys.step).1);
        let first = used.next().filter(|first| first > oldest)?;
        used.all(|other| other == first).then_some(first)
    }

    /// Removes the encryption keys older than `new`, if the leader's metrics report that no secret uses them.
    async fn remove_old_keys(&self, nodes: &[String], new: u32) {
        let expected_line = format!("campanile_secrets_sealed{{key=\"{}\"}} 1", key_name(new));
        for node in nodes {
            let Ok(client) = connect(node, NAMESPACE) else { continue };
            if client.metrics().await.is_ok_and(|metrics| metrics.lines().any(|line| line == expected_line)) {
                let Inner { by_node, oldest } = &mut *self.lock();
                *oldest = new;
                for keys in by_node.values() {
                    keys.vault.replace(vault_keys(keys.step, new)).expect("the generated keys are valid");
                }
                return;
            }
        }
    }

    /// Rotates keys until `stop` is set.
    pub async fn rotate(self, nodes: Vec<String>, stop: Arc<AtomicBool>, mut rng: SmallRng) {
        while !stop.load(Ordering::Relaxed) {
            tokio::time::sleep(Duration::from_millis(rng.random_range(300..3000))).await;
            if let Some(new) = self.common_new_key() {
                tokio::time::sleep(IN_FLIGHT_WAIT).await;
                self.remove_old_keys(&nodes, new).await;
            }
            self.advance();
        }
    }

    /// Calls random nodes as a fake peer until `stop` is set. The first call of each round uses a certificate from
    /// another cluster, or one that does not match the claimed node id. The second uses the right certificate, although
    /// the claimed node may have been removed.
    pub async fn impersonate(self, stop: Arc<AtomicBool>, mut rng: SmallRng, recorder: Recorder) {
        while !stop.load(Ordering::Relaxed) {
            tokio::time::sleep(Duration::from_millis(rng.random_range(1000..5000))).await;
            let nodes: Vec<(NodeId, u32)> = self.lock().by_node.iter().map(|(node, keys)| (*node, keys.step)).collect();
            let (to, step) = nodes[rng.random_range(0..nodes.len())];
            let claimed_id = NodeId(to.0 % nodes.len() as u64 + 1);
            let mut identity = tls_identity(NodeId(99), step);
            let is_foreign = rng.random_bool(0.3);
            if is_foreign {
                identity.name = node_name(claimed_id.0);
                identity.issuer = "another cluster".into();
            }
            let forged_accepted =
                is_accepted_as_peer(Tls::new(identity), claimed_id, to, super::peer_address(to)).await;
            recorder.record(Event::Access(AuthEvent::PeerImpersonation {
                is_foreign,
                outcome: auth_outcome(forged_accepted),
            }));
            let genuine_accepted = is_accepted_as_member(
                Tls::new(tls_identity(claimed_id, step)),
                claimed_id,
                to,
                super::peer_address(to),
            )
            .await;
            recorder.record(Event::Access(AuthEvent::PeerCall {
                node: claimed_id,
                to,
                outcome: auth_outcome(genuine_accepted),
            }));
        }
    }
}
