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

use crate::codec::{Grown, decode_grown, encode_grown};
use crate::{Millis, NodeId, Target, TaskSpec, Timestamp, Token, limits};

pub use queue::*;
pub use rate::*;
pub use worker::*;

/// What workers say of themselves, and what tasks want of them.
pub type Labels = BTreeMap<String, String>;

/// The label by which a node says which one it is. Its owner gives it others, and never this one.
pub const NODE_LABEL: &str = "node";
/// What is wanted for a run that some nodes cannot do: that it is none of these. A task cannot say so, as no label's key has a `=`.
pub const OTHER_THAN: &str = "node!=";

/// Whether a worker with these labels has all that are wanted.
pub fn suits(wanted: &Labels, labels: &Labels) -> bool {
    let is_other = |nodes: &str| nodes.split(',').all(|node| labels.get(NODE_LABEL).is_none_or(|own| own != node));
    wanted.iter().all(|(key, value)| labels.get(key) == Some(value) || (key == OTHER_THAN && is_other(value)))
}

/// When a silent worker is weak, if nothing is said but when it is lost.
fn weak_before(lost_after: Millis) -> Millis {
    Millis(lost_after.0 / 4 * 3)
}

/// What every node says of itself as a worker.
pub fn node_labels(node: NodeId) -> Labels {
    [(NODE_LABEL.to_owned(), node.to_string())].into()
}

/// The nodes that cannot do a run that wants these labels.
pub fn refused_by(wanted: &Labels) -> BTreeSet<NodeId> {
    let nodes = wanted.get(OTHER_THAN).into_iter().flat_map(|nodes| nodes.split(','));
    nodes.filter_map(|node| node.parse().ok().map(NodeId)).collect()
}

/// Each of these spans that a run has waited is worth one point of priority, so that a low one is not passed for ever: from
/// the lowest to the highest it is a quarter of an hour.
const POINT: Millis = Millis::from_secs(5);

/// Since when a run without a priority would have waited that is as urgent as this one. Wherever runs wait for each other, the
/// earliest goes first: that never changes while they wait.
pub fn as_if_since(priority: i8, since: Timestamp) -> Timestamp {
    let points = i64::from(priority) * POINT.0 as i64;
    Timestamp::from_millis(since.as_millis().saturating_sub(points))
}

/// Where a task's runs wait for workers: what `apply` needs of its definition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    pub namespace: String,
    pub queue: String,
    pub priority: i8,
    pub share: Share,
    /// See [`TaskSpec::timeout`].
    pub timeout: Millis,
    /// See [`TaskSpec::deadline`].
    pub deadline: Option<Millis>,
    /// See [`Target::labels`].
    pub labels: Labels,
    /// See [`TaskSpec::for_worker`].
    pub worker: Option<String>,
}

impl Encode for Route {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let Self { namespace, queue, priority, share, timeout, deadline, labels, worker } = self;
        let first = (namespace, queue, priority, share, timeout, deadline);
        let has_more = !labels.is_empty() || worker.is_some();
        encode_grown(encoder, &first, has_more.then_some(&Grown(labels, worker.as_ref())))
    }
}

impl<Context> Decode<Context> for Route {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let ((namespace, queue, priority, share, timeout, deadline), more) = decode_grown(decoder)?;
        let Grown(labels, worker) = more.unwrap_or_default();
        Ok(Self { namespace, queue, priority, share, timeout, deadline, labels, worker })
    }
}

bincode::impl_borrow_decode!(Route);

impl Route {
    /// Of a task whose runs wait until somebody claims them.
    pub fn of(namespace: &str, spec: &TaskSpec) -> Option<Self> {
        let queue = spec.target.queue()?;
        let of_queue = if let Target::Queue(target) = &spec.target { Some(target) } else { None };
        let fair = spec.carried.as_ref().and_then(|carried| carried.fair.as_deref());
        let fair = fair.or(of_queue.and_then(|target| target.fair_key.as_deref()));
        Some(Self {
            namespace: namespace.to_owned(),
            queue,
            priority: spec.priority,
            share: Share::of(fair.unwrap_or_default()),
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
    pub fn place(&self) -> Cow<'_, str> {
        match &self.worker {
            Some(worker) => own_queue(&self.queue, worker).into(),
            None => self.queue.as_str().into(),
        }
    }
}

/// What waits beside a queue for one worker alone. The row is there as long as anything does.
pub fn own_queue(queue: &str, worker: &str) -> String {
    format!("{queue}@{worker}")
}

/// The queue and the worker of such a name. (What nodes do waits in queues that begin with an `@`, and no other name has one.)
pub fn read_own_queue(name: &str) -> Option<(&str, &str)> {
    let behind = name.get(1..)?.find('@')? + 1;
    Some((&name[..behind], &name[behind + 1..]))
}

/// What a node is called as a worker.
pub fn node_worker(node: NodeId) -> String {
    format!("node-{node}")
}

/// The node that is called so. No other worker may be.
pub fn read_node_worker(name: &str) -> Option<NodeId> {
    name.strip_prefix("node-")?.parse().ok().map(NodeId)
}

/// Runs of one share take turns with those of others. A hash of the definition's `fair_key`, so that there are not more of
/// them than a queue can look through: of fifty small ones, about one in a hundred has to share with a given large one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Share(pub u16);

impl Share {
    /// How many there are.
    pub const COUNT: u16 = 4096;

    pub fn of(fair_key: &str) -> Self {
        // It may never change: every node has to find the same.
        Self((xxhash_rust::xxh3::xxh3_64(fair_key.as_bytes()) >> 52) as u16)
    }
}

/// What a run for workers has beside the others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Work {
    /// As the version that fired it had it.
    pub route: Route,
    pub stage: Stage,
    /// An attempt has left a checkpoint.
    pub checkpoint: bool,
    /// The last attempt that a worker gave back: it may not have heard the answer, and say so again.
    pub released: Option<Token>,
    /// A worker has begun with the run, and given it back.
    pub begun: bool,
    /// How often the run went back to its queue because a worker claimed it and sent no heartbeat. These are not attempts.
    pub returns: u32,
}

impl Work {
    /// For a run that is not in its queue yet.
    pub fn new(route: Route) -> Self {
        Self { route, stage: Stage::Outside, checkpoint: false, released: None, begun: false, returns: 0 }
    }

    /// How long the run stays out of its queue after its latest return. The answer to a claim can get lost once, so the
    /// first return costs nothing.
    pub fn return_delay(&self) -> Millis {
        let Some(doublings) = self.returns.checked_sub(2) else { return Millis(0) };
        Millis(limits::CONFIRM_WITHIN.0 << doublings.min(16)).min(limits::RETURN_DELAY_MAX)
    }
}

/// Written before [`Work::returns`], where the encoding otherwise has a boolean or the mark of a grown value.
const HAS_RETURNS: u8 = 2;

impl Encode for Work {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let Self { route, stage, checkpoint, released, begun, returns } = self;
        (route, Grown(stage, released.as_ref())).encode(encoder)?;
        if *returns > 0 {
            (HAS_RETURNS, returns).encode(encoder)?;
        }
        Grown(checkpoint, begun.then_some(())).encode(encoder)
    }
}

impl<Context> Decode<Context> for Work {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (route, Grown(stage, released)) = Decode::decode(decoder)?;
        let has_returns = decoder.reader().peek_read(1) == Some(&[HAS_RETURNS]);
        let (_, returns): (u8, u32) = if has_returns { Decode::decode(decoder)? } else { (0, 0) };
        let Grown(checkpoint, begun): Grown<bool, ()> = Decode::decode(decoder)?;
        Ok(Self { route, stage, checkpoint, released, begun: begun.is_some(), returns })
    }
}

bincode::impl_borrow_decode!(Work);

/// How far a run for workers has come.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Stage {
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
pub const CLOCKS_DIFFER: Millis = Millis::from_secs(1);

impl Lease {
    /// How long its worker may be silent. Until its first beat that is only `confirm_within`.
    pub fn may_be_silent(&self, confirm_within: Millis) -> Millis {
        if self.confirmed { self.period } else { self.period.min(confirm_within) }
    }

    /// From now on it lasts so long again, or until the attempt has taken as long as it may. Answers how long the worker may
    /// count on it.
    pub fn renew(&mut self, now: Timestamp, lasts: Millis) -> Millis {
        let lasts = lasts.min(self.times_out.since(now));
        self.renewed_at = now;
        self.until = now.saturating_add(lasts).min(self.times_out).saturating_add(CLOCKS_DIFFER);
        lasts
    }

    /// The attempt may take no longer than that.
    pub fn end_by(&mut self, by: Timestamp) {
        self.times_out = self.times_out.min(by);
        self.until = self.until.min(self.times_out.saturating_add(CLOCKS_DIFFER));
    }

    /// How long the worker may count on it, from when it was renewed.
    pub fn lasts(&self) -> Millis {
        Millis(self.until.since(self.renewed_at).0.saturating_sub(CLOCKS_DIFFER.0))
    }

    /// Whether it ends because the attempt has taken as long as it may, and not for want of a beat.
    pub fn is_last(&self) -> bool {
        self.until >= self.times_out.saturating_add(CLOCKS_DIFFER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::QueueTarget;
    use crate::codec::{decode_body, encode_body};

    #[test]
    fn what_waits_for_one_worker_is_told_from_other_queues() {
        for (queue, worker) in [("mail", "w"), ("@exec", "node-1"), ("@handler.x", "node-1"), ("m", "a@b")] {
            assert_eq!(read_own_queue(&own_queue(queue, worker)), Some((queue, worker)));
            assert_eq!(read_own_queue(queue), None);
        }
    }

    #[test]
    fn what_some_nodes_have_refused_is_for_the_others() {
        let wanted = Labels::from([(OTHER_THAN.to_owned(), "1,12".to_owned())]);
        assert_eq!(refused_by(&wanted), [NodeId(1), NodeId(12)].into());
        let suited = [1, 2, 12].map(|node| suits(&wanted, &node_labels(NodeId(node))));
        assert_eq!(suited, [false, true, false]);
        // Anyone who asks for just these gets them.
        let mut asks = node_labels(NodeId(1));
        asks.extend(wanted.clone());
        assert!(suits(&wanted, &asks) && suits(&wanted, &Labels::new()));
        assert!(refused_by(&Labels::new()).is_empty());
    }

    #[test]
    fn what_was_given_back_is_written_if_there_is_any() {
        let route = Route::of("a", &TaskSpec::new(Vec::new(), Target::Queue(QueueTarget::new("mail")))).unwrap();
        let mut work = Work { checkpoint: true, ..Work::new(route) };
        let mut written = || {
            let mut bytes = Vec::new();
            encode_body(&work, &mut bytes);
            assert_eq!(decode_body::<Work>("work", &bytes).unwrap(), work);
            (work.released, work.begun) = (Some(Token(7)), true);
            bytes
        };
        let [first, grown] = [written(), written()];
        assert_eq!((&first[first.len() - 2..], &grown[first.len() - 2..]), (&[0, 1][..], &[255, 0, 7, 255, 1][..]));
    }

    #[test]
    fn nodes_are_told_from_other_workers() {
        assert_eq!(read_node_worker(&node_worker(NodeId(12))), Some(NodeId(12)));
        for name in ["node-", "node-a", "my-node-1", "1"] {
            assert_eq!(read_node_worker(name), None, "{name}");
        }
    }

    #[test]
    fn shares_are_spread_and_never_change() {
        assert_eq!([Share::of(""), Share::of("a")], [Share(0x2d0), Share(0xe6c)]);
        let shares: std::collections::BTreeSet<_> = (0..1000).map(|n| Share::of(&format!("customer-{n}"))).collect();
        assert!(shares.len() > 850 && shares.iter().all(|share| share.0 < Share::COUNT), "{}", shares.len());
    }
}
