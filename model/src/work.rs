//! Work: runs that wait in a queue until a worker claims them, and the rows of queues and workers.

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

use crate::codec::{Extended, decode_extended, encode_extended};
use crate::{Millis, NodeId, Target, TaskSpec, Timestamp, Token, limits};

pub use queue::*;
pub use rate::*;
pub use worker::*;

/// What workers say of themselves, and what tasks want of them.
pub type Labels = BTreeMap<String, String>;

/// The label by which a node says which one it is. Its owner gives it others, and never this one.
pub const NODE_LABEL: &str = "node";
/// What is wanted for a run that some nodes cannot do: that it is none of these. A task cannot say so, as no label's key has a `=`.
pub const EXCLUDED_NODES_LABEL: &str = "node!=";

/// Whether a worker with these labels has all that are wanted.
pub fn labels_match(selector: &Labels, labels: &Labels) -> bool {
    let is_not_excluded =
        |nodes: &str| nodes.split(',').all(|node| labels.get(NODE_LABEL).is_none_or(|own| own != node));
    selector
        .iter()
        .all(|(key, value)| labels.get(key) == Some(value) || (key == EXCLUDED_NODES_LABEL && is_not_excluded(value)))
}

/// When a silent worker is weak, if nothing is said but when it is lost.
fn default_weak_after(lost_after: Millis) -> Millis {
    Millis(lost_after.0 / 4 * 3)
}

/// What every node says of itself as a worker.
pub fn node_labels(node: NodeId) -> Labels {
    [(NODE_LABEL.to_owned(), node.to_string())].into()
}

/// The nodes that cannot do a run that wants these labels.
pub fn excluded_nodes(selector: &Labels) -> BTreeSet<NodeId> {
    let nodes = selector.get(EXCLUDED_NODES_LABEL).into_iter().flat_map(|nodes| nodes.split(','));
    nodes.filter_map(|node| node.parse().ok().map(NodeId)).collect()
}

/// Each of these spans that a run has waited is worth one point of priority, so that a low one is not passed for ever: from
/// the lowest to the highest it is a quarter of an hour.
const AGE_PER_PRIORITY_POINT: Millis = Millis::from_secs(5);

/// Since when a run without a priority would have waited that is as urgent as this one. Wherever runs wait for each other, the
/// earliest goes first: that never changes while they wait.
pub fn effective_wait_start(priority: i8, since: Timestamp) -> Timestamp {
    let points = i64::from(priority) * AGE_PER_PRIORITY_POINT.0 as i64;
    Timestamp::from_millis(since.as_millis().saturating_sub(points))
}

/// Where a task's runs wait for workers: what `apply` needs of its definition.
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
    /// Of a task whose runs wait until somebody claims them.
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
            // A node asks what it runs to end, and gives it a while for that.
            timeout: match spec.target {
                Target::Exec(_) | Target::Handler(_) => Millis(spec.timeout.0 + limits::STOP_WITHIN.0),
                Target::Http(_) | Target::Queue(_) => spec.timeout,
            },
            deadline: spec.deadline,
            labels: spec.target.labels().cloned().unwrap_or_default(),
            worker: spec.for_worker.clone(),
        })
    }

    /// The row in which its runs wait: the queue's, or beside it the one of the only worker that gets them.
    pub fn queue_name(&self) -> Cow<'_, str> {
        match &self.worker {
            Some(worker) => private_queue(&self.queue, worker).into(),
            None => self.queue.as_str().into(),
        }
    }
}

/// What waits beside a queue for one worker alone. The row is there as long as anything does.
pub fn private_queue(queue: &str, worker: &str) -> String {
    format!("{queue}@{worker}")
}

/// The queue and the worker of such a name. (What nodes do waits in queues that begin with an `@`, and no other name has one.)
pub fn parse_private_queue(name: &str) -> Option<(&str, &str)> {
    let separator = name.get(1..)?.find('@')? + 1;
    Some((&name[..separator], &name[separator + 1..]))
}

/// What a node is called as a worker.
pub fn node_worker(node: NodeId) -> String {
    format!("node-{node}")
}

/// The node that is called so. No other worker may be.
pub fn parse_node_worker(name: &str) -> Option<NodeId> {
    name.strip_prefix("node-")?.parse().ok().map(NodeId)
}

/// Runs of one share take turns with those of others. A hash of the definition's `fair_key`, so that there are not more of
/// them than a queue can look through: of fifty small ones, about one in a hundred has to share with a given large one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct FairnessBucket(pub u16);

impl FairnessBucket {
    /// How many there are.
    pub const COUNT: u16 = 4096;

    pub fn of(fair_key: &str) -> Self {
        // It may never change: every node has to find the same.
        Self((xxhash_rust::xxh3::xxh3_64(fair_key.as_bytes()) >> 52) as u16)
    }
}

/// What a run for workers has beside the others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueuedRun {
    /// As the version that fired it had it.
    pub route: QueueBinding,
    pub stage: QueueStage,
    /// An attempt has left a checkpoint.
    pub checkpoint: bool,
    /// The last attempt that a worker gave back: it may not have heard the answer, and say so again.
    pub released: Option<Token>,
    /// A worker has begun with the run, and given it back.
    pub begun: bool,
    /// How often the run went back to its queue because a worker claimed it and sent no heartbeat. These are not attempts.
    pub returns: u32,
}

impl QueuedRun {
    /// For a run that is not in its queue yet.
    pub fn new(route: QueueBinding) -> Self {
        Self { route, stage: QueueStage::Outside, checkpoint: false, released: None, begun: false, returns: 0 }
    }

    /// How long the run stays out of its queue after its latest return. The answer to a claim can get lost once, so the
    /// first return costs nothing.
    pub fn return_delay(&self) -> Millis {
        let Some(doublings) = self.returns.checked_sub(2) else { return Millis(0) };
        Millis(limits::CONFIRM_WITHIN.0 << doublings.min(16)).min(limits::RETURN_DELAY_MAX)
    }
}

/// Written before [`QueuedRun::returns`], where the encoding otherwise has a boolean or the mark of a grown value.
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

/// How far a run for workers has come.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum QueueStage {
    /// It is not in its queue: it waits for an earlier run of its task or for its retry.
    Outside,
    /// In its queue, since then.
    Waiting { since: Timestamp },
    /// A worker has it, or had it last.
    Leased(Lease),
}

/// A worker's exclusive right to an attempt.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Lease {
    pub worker: String,
    /// How long it lasts after a beat.
    pub period: Millis,
    /// When it was given, or renewed last.
    pub renewed_at: Timestamp,
    /// When it ends, if no beat comes.
    pub until: Timestamp,
    /// When the attempt has taken as long as it may, whatever the worker says.
    pub times_out: Timestamp,
    /// The worker has said that it has the run. Until then, nobody knows whether the claim's answer arrived.
    pub confirmed: bool,
    /// In thousandths, as last told.
    pub progress: Option<u16>,
    /// Since when the run had waited in its queue.
    pub waited_since: Timestamp,
}

/// The log's time may jump by this much when another node comes to lead: what a worker is told that it has, it has by any
/// clock.
pub const LEASE_CLOCK_MARGIN: Millis = Millis::from_secs(1);

impl Lease {
    /// How long its worker may be silent. Until its first beat that is only `confirm_within`.
    pub fn max_silence(&self, confirm_within: Millis) -> Millis {
        if self.confirmed { self.period } else { self.period.min(confirm_within) }
    }

    /// From now on it lasts so long again, or until the attempt has taken as long as it may. Answers how long the worker may
    /// count on it.
    pub fn renew(&mut self, now: Timestamp, duration: Millis) -> Millis {
        let duration = duration.min(self.times_out.since(now));
        self.renewed_at = now;
        self.until = now.saturating_add(duration).min(self.times_out).saturating_add(LEASE_CLOCK_MARGIN);
        duration
    }

    /// The attempt may take no longer than that.
    pub fn end_by(&mut self, deadline: Timestamp) {
        self.times_out = self.times_out.min(deadline);
        self.until = self.until.min(self.times_out.saturating_add(LEASE_CLOCK_MARGIN));
    }

    /// How long the worker may count on it, from when it was renewed.
    pub fn duration(&self) -> Millis {
        Millis(self.until.since(self.renewed_at).0.saturating_sub(LEASE_CLOCK_MARGIN.0))
    }

    /// Whether it ends because the attempt has taken as long as it may, and not for want of a beat.
    pub fn ends_at_timeout(&self) -> bool {
        self.until >= self.times_out.saturating_add(LEASE_CLOCK_MARGIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::QueueTarget;
    use crate::codec::{decode_body, encode_body};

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
        // Anyone who asks for just these gets them.
        let mut claimed_labels = node_labels(NodeId(1));
        claimed_labels.extend(selector.clone());
        assert!(labels_match(&selector, &claimed_labels) && labels_match(&selector, &Labels::new()));
        assert!(excluded_nodes(&Labels::new()).is_empty());
    }

    #[test]
    fn release_fields_are_encoded_only_when_set() {
        let route = QueueBinding::of("a", &TaskSpec::new(Vec::new(), Target::Queue(QueueTarget::new("mail")))).unwrap();
        let mut work = QueuedRun { checkpoint: true, ..QueuedRun::new(route) };
        let mut encode = || {
            let mut bytes = Vec::new();
            encode_body(&work, &mut bytes);
            assert_eq!(decode_body::<QueuedRun>("work", &bytes).unwrap(), work);
            (work.released, work.begun) = (Some(Token(7)), true);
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
