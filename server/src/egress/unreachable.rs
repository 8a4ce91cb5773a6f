//! Remembers the receivers to which this node cannot connect. A task's attempts stay on the node that owns its shard, so
//! one machine's firewall fails some tasks while all others work.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use campanile_model::api::Warning;

const MAX_HOSTS: usize = 16;
/// A host is reported after this many failures in a row, until a connection succeeds or for this long.
const MIN_FAILURES: u32 = 3;
const KEPT: Duration = Duration::from_secs(600);

/// Clones share the hosts.
#[derive(Clone, Default)]
pub struct UnreachableHosts(Arc<Mutex<BTreeMap<String, Failures>>>);

struct Failures {
    count: u32,
    last_at: Instant,
    cause: String,
}

impl UnreachableHosts {
    /// Records the result of connecting to `host:port`.
    pub fn record(&self, host: &str, cause: Option<String>, now: Instant) {
        let mut hosts = self.recent(now);
        let earlier = hosts.remove(host).map_or(0, |failures| failures.count);
        if let Some(cause) = cause
            && hosts.len() < MAX_HOSTS
        {
            hosts.insert(host.to_owned(), Failures { count: earlier.saturating_add(1), last_at: now, cause });
        }
    }

    pub fn warnings(&self, now: Instant) -> Vec<Warning> {
        let hosts = self.recent(now);
        let warnings = hosts.iter().filter(|(_, failures)| failures.count >= MIN_FAILURES).map(|(host, failures)| {
            let advice = "If other nodes can, check this machine's firewall, name servers and CA files";
            Warning::new(
                "receiver_unreachable",
                format!("cannot connect to the receiver {host}: {}. {advice}", failures.cause),
            )
        });
        warnings.collect()
    }

    fn recent(&self, now: Instant) -> MutexGuard<'_, BTreeMap<String, Failures>> {
        let mut hosts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        hosts.retain(|_, failures| now.saturating_duration_since(failures.last_at) < KEPT);
        hosts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_reported_while_it_keeps_failing() {
        let hosts = UnreachableHosts::default();
        let now = campanile_seam::clock::instant();
        let fail = |times| (0..times).for_each(|_| hosts.record("billing:443", Some("refused".into()), now));
        fail(MIN_FAILURES - 1);
        assert_eq!(hosts.warnings(now), []);
        fail(1);
        assert!(hosts.warnings(now)[0].message.contains("billing:443: refused"));
        hosts.record("billing:443", None, now);
        assert_eq!(hosts.warnings(now), []);
        fail(MIN_FAILURES);
        assert_eq!(hosts.warnings(now + KEPT), []);
    }
}
