//! Queued runs, which wait until a worker claims them: label selectors, priorities, fairness and leases.

mod machine;
mod queue;
mod rate;
mod worker;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use bincode::de::Decoder;
use bincode::de::read::Reader;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

use super::codec::{Extended, decode_extended, encode_extended};
use crate::base::limits;
use crate::{Millis, NodeId, Target, TaskSpec, Timestamp, Token};

pub use machine::*;
pub use queue::*;
pub use rate::*;
pub use worker::*;

/// The labels that a worker has, or that a task requires of workers.
pub type Labels = BTreeMap<String, String>;

/// The label that holds a node's id. Operators can give a node other labels, but cannot set this one.
pub const NODE_LABEL: &str = "node";
/// An internal selector key. Its value lists the nodes that cannot execute a run, separated by commas. Tasks cannot set
/// it, because label keys cannot contain `=`.
pub const EXCLUDED_NODES_LABEL: &str = "node!=";
/// An internal selector key. Its value lists the sets of handlers that lack one for a run, separated by commas.
pub const EXCLUDED_HANDLERS_LABEL: &str = "handlers!=";
/// An internal selector key. Its value lists the [`worker_tag`]s of those that cannot read a run's payload.
pub const EXCLUDED_WORKERS_LABEL: &str = "worker!=";

/// Returns whether a worker with `labels` satisfies `selector`.
pub fn labels_match(selector: &Labels, labels: &Labels) -> bool {
    let is_not_among =
        |label: &str, list: &str| labels.get(label).is_none_or(|own| list.split(',').all(|item| item != own));
    selector.iter().all(|(key, value)| match key.as_str() {
        EXCLUDED_NODES_LABEL => labels.get(key) == Some(value) || is_not_among(NODE_LABEL, value),
        EXCLUDED_HANDLERS_LABEL => is_not_among(HANDLERS_LABEL, value),
        EXCLUDED_WORKERS_LABEL => is_not_among(WORKER_LABEL, value),
        _ => labels.get(key) == Some(value),
    })
}

/// Returns whether a selector excludes nodes or workers that cannot take a run. No task has such a selector.
pub fn has_exclusions(selector: &Labels) -> bool {
    [EXCLUDED_NODES_LABEL, EXCLUDED_HANDLERS_LABEL, EXCLUDED_WORKERS_LABEL, crate::DURABLE_LABEL]
        .iter()
        .any(|key| selector.contains_key(*key))
}

/// Returns the default `weak_after` for a given `lost_after`.
fn default_weak_after(lost_after: Millis) -> Millis {
    Millis(lost_after.0 / 4 * 3)
}

/// Returns the labels that every node has as a worker.
pub fn node_labels(node: NodeId) -> Labels {
    [(NODE_LABEL.to_owned(), node.to_string())].into()
}

/// Returns the nodes that a selector excludes because they cannot execute the run.
pub fn excluded_nodes(selector: &Labels) -> BTreeSet<NodeId> {
    let nodes = selector.get(EXCLUDED_NODES_LABEL).into_iter().flat_map(|nodes| nodes.split(','));
    nodes.filter_map(|node| node.parse().ok().map(NodeId)).collect()
}

/// The waiting time that is worth one point of priority. This aging keeps low priorities from starving: the whole range
/// equals about a quarter of an hour.
const AGE_PER_PRIORITY_POINT: Millis = Millis::from_secs(5);

/// Returns a waiting run's sort key: the time at which an equally urgent run of priority 0 would have started waiting.
/// The earliest goes first, and the order does not change while runs wait.
pub fn effective_wait_start(priority: i8, since: Timestamp) -> Timestamp {
    let points = i64::from(priority) * AGE_PER_PRIORITY_POINT.0 as i64;
    Timestamp::from_millis(since.as_millis().saturating_sub(points))
}

/// The queue in which a task's runs wait, with the fields of the definition that `apply` needs for queuing them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueBinding {
    pub namespace: String,
    pub queue: String,
    pub priority: i8,
    pub share: FairnessBucket,
    /// See [`TaskSpec::timeout`].
    pub timeout: Millis,
    /// See [`TaskSpec::deadline`].
    pub deadline: Option<Millis>,
    /// See [`Target::labels`].
    pub labels: Labels,
    /// See [`TaskSpec::for_worker`].
    pub worker: Option<String>,
}

impl Encode for QueueBinding {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let Self { namespace, queue, priority, share, timeout, deadline, labels, worker } = self;
        let base = (namespace, queue, priority, share, timeout, deadline);
        let has_extra = !labels.is_empty() || worker.is_some();
        encode_extended(encoder, &base, has_extra.then_some(&Extended(labels, worker.as_ref())))
    }
}

impl<Context> Decode<Context> for QueueBinding {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let ((namespace, queue, priority, share, timeout, deadline), extra) = decode_extended(decoder)?;
        let Extended(labels, worker) = extra.unwrap_or_default();
        Ok(Self { namespace, queue, priority, share, timeout, deadline, labels, worker })
    }
}

bincode::impl_borrow_decode!(QueueBinding);

impl QueueBinding {
    /// Extracts the binding from a definition. Returns `None` if the target has no queue.
    pub fn of(namespace: &str, spec: &TaskSpec) -> Option<Self> {
        let queue = spec.target.queue()?;
        let queue_target = if let Target::Queue(target) = &spec.target { Some(target) } else { None };
        let fair = spec.carried.as_ref().and_then(|carried| carried.fair.as_deref());
        let fair = fair.or(queue_target.and_then(|target| target.fair_key.as_deref()));
        Some(Self {
            namespace: namespace.to_owned(),
            queue,
            priority: spec.priority,
            share: FairnessBucket::of(fair.unwrap_or_default()),
            // A node asks a timed-out command or handler to stop, and then allows it time to do so.
            timeout: match spec.target {
                Target::Exec(_) | Target::Handler(_) | Target::Publish(_) | Target::Backup(_) | Target::Plugin(_) => {
                    Millis(spec.timeout.0 + limits::STOP_WITHIN.0)
                }
                Target::Http(_) | Target::Queue(_) | Target::Workflow(_) => spec.timeout,
            },
            deadline: spec.deadline,
            labels: spec.target.labels().cloned().unwrap_or_default(),
            worker: spec.for_worker.clone(),
        })
    }

    /// Returns the name of the queue row in which the runs wait: the shared queue, or a worker's private queue.
    pub fn queue_name(&self) -> Cow<'_, str> {
        match &self.worker {
            Some(worker) => private_queue(&self.queue, worker).into(),
            None => self.queue.as_str().into(),
        }
    }
}

/// Returns the name of a worker's private queue, which holds the runs of `queue` that only this worker may claim. Its
/// row exists only while runs wait in it.
pub fn private_queue(queue: &str, worker: &str) -> String {
    format!("{queue}@{worker}")
}

/// Splits a private queue's name into queue and worker. A leading `@` marks one of the nodes' queues; a queue's name
/// has no other `@`.
pub fn parse_private_queue(name: &str) -> Option<(&str, &str)> {
    let separator = name.get(1..)?.find('@')? + 1;
    Some((&name[..separator], &name[separator + 1..]))
}

/// Returns the worker name under which a node claims runs.
pub fn node_worker(node: NodeId) -> String {
    format!("node-{node}")
}

/// Returns the node that a worker name refers to. Such names are reserved for nodes.
pub fn parse_node_worker(name: &str) -> Option<NodeId> {
    name.strip_prefix("node-")?.parse().ok().map(NodeId)
}

/// A hash of a task's `fair_key`. A queue serves its buckets round-robin.
///
/// Hashing bounds the number of buckets that a queue scans. With fifty small keys, the chance that one shares a bucket
/// with a given large key is about one in a hundred.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct FairnessBucket(pub u16);

impl FairnessBucket {
    /// The number of buckets.
    pub const COUNT: u16 = 4096;

    pub fn of(fair_key: &str) -> Self {
        // This hash must never change: every node has to compute the same bucket.
        Self((xxhash_rust::xxh3::xxh3_64(fair_key.as_bytes()) >> 52) as u16)
    }
}

/// The queue state of a run that is claimed from a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueuedRun {
    /// The binding of the task version that fired the run.
    pub route: QueueBinding,
    pub stage: QueueStage,
    /// Whether an attempt has saved a checkpoint.
    pub checkpoint: bool,
    /// The token of the last released attempt. The worker may repeat the release if it lost the response.
    pub released: Option<Token>,
    /// Whether a worker started the run and then released it.
    pub begun: bool,
    /// How often the run went back to its queue because a worker claimed it and sent no heartbeat. These are not attempts.
    pub returns: u32,
}

impl QueuedRun {
    /// Creates the state of a run that is not in its queue yet.
    pub fn new(route: QueueBinding) -> Self {
        Self { route, stage: QueueStage::Outside, checkpoint: false, released: None, begun: false, returns: 0 }
    }

    /// Returns how long the run stays out of its queue after its latest return. The first return has no delay, because
    /// a claim's response can simply get lost.
    pub fn return_delay(&self) -> Millis {
        let Some(doublings) = self.returns.checked_sub(2) else { return Millis(0) };
        Millis(limits::CONFIRM_WITHIN.0 << doublings.min(16)).min(limits::RETURN_DELAY_MAX)
    }
}

/// Marks that [`QueuedRun::returns`] follows. Otherwise this byte is a boolean or the extension marker.
const HAS_RETURNS: u8 = 2;

impl Encode for QueuedRun {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let Self { route, stage, checkpoint, released, begun, returns } = self;
        (route, Extended(stage, released.as_ref())).encode(encoder)?;
        if *returns > 0 {
            (HAS_RETURNS, returns).encode(encoder)?;
        }
        Extended(checkpoint, begun.then_some(())).encode(encoder)
    }
}

impl<Context> Decode<Context> for QueuedRun {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (route, Extended(stage, released)) = Decode::decode(decoder)?;
        let has_returns = decoder.reader().peek_read(1) == Some(&[HAS_RETURNS]);
        let (_, returns): (u8, u32) = if has_returns { Decode::decode(decoder)? } else { (0, 0) };
        let Extended(checkpoint, begun): Extended<bool, ()> = Decode::decode(decoder)?;
        Ok(Self { route, stage, checkpoint, released, begun: begun.is_some(), returns })
    }
}

bincode::impl_borrow_decode!(QueuedRun);

/// The workers that cannot read a run's payload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Refusals {
    /// When the first one said so.
    pub since: Timestamp,
    /// Their [`worker_tag`]s, and when they are asked again.
    pub workers: BTreeSet<String>,
    pub until: Timestamp,
}

/// Where a run is relative to its queue.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum QueueStage {
    /// Not in the queue: the run waits for an earlier run of its task, or for its retry.
    Outside,
    /// Waiting in the queue.
    Waiting { since: Timestamp },
    /// A worker holds the run, or held it last.
    Leased(Lease),
}

/// A worker's exclusive right to an attempt.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Lease {
    pub worker: String,
    /// How long the lease lasts after a heartbeat.
    pub period: Millis,
    /// When the lease was granted or last renewed.
    pub renewed_at: Timestamp,
    /// When the lease ends if no heartbeat arrives.
    pub until: Timestamp,
    /// When the attempt times out, regardless of heartbeats.
    pub times_out: Timestamp,
    /// Whether the worker has sent a heartbeat for the run. Until then, the claim's response may have been lost.
    pub confirmed: bool,
    /// Below level 20: see [`crate::RunDetails::progress`].
    pub progress: Option<u16>,
    /// When the run started waiting in its queue.
    pub waited_since: Timestamp,
}

/// How far the log's time may jump when the leader changes. Leases are padded by this much, so that the time promised
/// to a worker holds on every node's clock.
pub const LEASE_CLOCK_MARGIN: Millis = Millis::from_secs(1);

impl Lease {
    /// Returns how long the worker may be silent. Before its first heartbeat, this is at most `confirm_within`.
    pub fn max_silence(&self, confirm_within: Millis) -> Millis {
        if self.confirmed { self.period } else { self.period.min(confirm_within) }
    }

    /// Renews the lease for `duration` from `now`, capped at the attempt's timeout. Returns how long the worker can
    /// rely on it.
    pub fn renew(&mut self, now: Timestamp, duration: Millis) -> Millis {
        let duration = duration.min(self.times_out.since(now));
        self.renewed_at = now;
        self.until = now.saturating_add(duration).min(self.times_out).saturating_add(LEASE_CLOCK_MARGIN);
        duration
    }

    /// Caps the attempt's timeout at `deadline`.
    pub fn end_by(&mut self, deadline: Timestamp) {
        self.times_out = self.times_out.min(deadline);
        self.until = self.until.min(self.times_out.saturating_add(LEASE_CLOCK_MARGIN));
    }

    /// Returns how long the worker can rely on the lease, counted from its last renewal.
    pub fn duration(&self) -> Millis {
        Millis(self.until.since(self.renewed_at).0.saturating_sub(LEASE_CLOCK_MARGIN.0))
    }

    /// Returns whether the lease ends at the attempt's timeout, and not for lack of a heartbeat.
    pub fn ends_at_timeout(&self) -> bool {
        self.until >= self.times_out.saturating_add(LEASE_CLOCK_MARGIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::QueueTarget;
    use crate::internal::codec::{decode_body, encode_body};

    #[test]
    fn private_queue_names_are_distinct_and_round_trip() {
        for (queue, worker) in [("mail", "w"), ("@exec", "node-1"), ("@handler.x", "node-1"), ("m", "a@b")] {
            assert_eq!(parse_private_queue(&private_queue(queue, worker)), Some((queue, worker)));
            assert_eq!(parse_private_queue(queue), None);
        }
    }

    #[test]
    fn a_selector_excludes_nodes_that_cannot_execute_the_run() {
        let selector = Labels::from([(EXCLUDED_NODES_LABEL.to_owned(), "1,12".to_owned())]);
        assert_eq!(excluded_nodes(&selector), [NodeId(1), NodeId(12)].into());
        let matched = [1, 2, 12].map(|node| labels_match(&selector, &node_labels(NodeId(node))));
        assert_eq!(matched, [false, true, false]);
        // A worker that sends the exact selector as its labels matches it.
        let mut claimed_labels = node_labels(NodeId(1));
        claimed_labels.extend(selector.clone());
        assert!(labels_match(&selector, &claimed_labels) && labels_match(&selector, &Labels::new()));
        assert!(excluded_nodes(&Labels::new()).is_empty());
    }

    #[test]
    fn release_fields_are_encoded_only_when_set() {
        let route =
            QueueBinding::of("a", &TaskSpec::plain(Vec::new(), Target::Queue(QueueTarget::new("mail")))).unwrap();
        let mut work = QueuedRun { checkpoint: true, ..QueuedRun::new(route) };
        let mut encode = || {
            let mut bytes = Vec::new();
            encode_body(&work, &mut bytes);
            assert_eq!(decode_body::<QueuedRun>("work", &bytes).unwrap(), work);
            work.released = Some(Token(7));
            work.begun = true;
            bytes
        };
        let [base, extended] = [encode(), encode()];
        assert_eq!((&base[base.len() - 2..], &extended[base.len() - 2..]), (&[0, 1][..], &[255, 0, 7, 255, 1][..]));
    }

    #[test]
    fn only_node_worker_names_parse_as_nodes() {
        assert_eq!(parse_node_worker(&node_worker(NodeId(12))), Some(NodeId(12)));
        for name in ["node-", "node-a", "my-node-1", "1"] {
            assert_eq!(parse_node_worker(name), None, "{name}");
        }
    }

    #[test]
    fn fairness_buckets_are_spread_and_stable() {
        assert_eq!([FairnessBucket::of(""), FairnessBucket::of("a")], [FairnessBucket(0x2d0), FairnessBucket(0xe6c)]);
        let buckets: std::collections::BTreeSet<_> =
            (0..1000).map(|n| FairnessBucket::of(&format!("customer-{n}"))).collect();
        assert!(
            buckets.len() > 850 && buckets.iter().all(|bucket| bucket.0 < FairnessBucket::COUNT),
            "{}",
            buckets.len()
        );
    }
}
