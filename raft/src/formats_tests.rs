//! Every message and every row of the log, as this build writes it: see [`campanile_model::fixtures`].

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::api::{LogLine, RunLog};
use campanile_model::codec::Later;
use campanile_model::fixtures::{Fixtures, types_in};
use campanile_model::{Code, Command, Level, Millis, NodeId, Rejection, Reply, RunId, Timestamp};

use crate::encoding::{LogIdForm, Mark, MembershipForm, OwnerForm, VoteForm};
use crate::error::MembershipError;
use crate::network::wire::*;
use crate::types::PeerNode;

#[test]
fn whatever_was_ever_said_between_nodes_is_understood() {
    let mut all = Fixtures::new("..", "peers.txt");
    let (vote, id) = (VoteForm { term: 4, node: 2, committed: true }, LogIdForm { term: 3, index: 300 });
    let some = Some(id);
    let node = PeerNode { peer: "10.0.0.1:7801".into(), api: "10.0.0.1:7701".into() };
    let membership = MembershipForm {
        voters: vec![BTreeSet::from([1, 2]), BTreeSet::from([2, 3])],
        nodes: BTreeMap::from([(1, node.clone()), (2, node.clone()), (3, node)]),
    };
    all.add(&id);
    all.add(&vote);
    all.add(&OwnerForm { node: 2 });
    all.add(&membership);
    all.add(&Mark { applied: some, membership_at: None, membership });
    all.add(&VoteMessage { vote, last: some, leadership_transfer: true });
    all.add(&VoteAnswer { vote, granted: true, last: None });
    all.add(&TransferMessage { from_leader: vote, to: 3, last: some });
    all.add(&TransferAnswer::Accepted);
    all.add(&TransferAnswer::VoteChanged { expected: vote, actual: vote });
    all.add(&TransferAnswer::LogNotFlushed { expected: some, actual: None });
    all.add(&AppendHead { vote, prev: some, commit: None });
    all.add(&AppendAnswer::Matched(some));
    all.add(&AppendAnswer::Conflict(id));
    all.add(&AppendAnswer::HigherVote(vote));
    all.add(&SnapshotHead { vote, manifest: vec![1, 2, 3] });
    all.add(&SnapshotChunk { file: 1, offset: 70_000, bytes: vec![4, 5] });
    all.add(&SnapshotAnswer { vote });
    let commands = vec![Command::TrimTimers { before: Timestamp::from_millis(5) }];
    let proposals = vec![ForwardedProposal { sequence: 9, commands }];
    all.add(&ProposeMessage { term: 4, origin: 77, lane: 2, proposals });
    all.add(&ProposeAnswers(vec![
        ProposeAnswer::Replies(vec![Reply::Done]),
        ProposeAnswer::Rejected(Rejection::new(Code::Conflict, "why").with_field("what")),
        ProposeAnswer::NotLeader,
        ProposeAnswer::Overloaded { retry_after_ms: 60 },
        ProposeAnswer::OutcomeUnknown,
        ProposeAnswer::ClockSkew,
    ]));
    all.add(&ReadIndexAnswer::At(id));
    all.add(&ReadIndexAnswer::NotLeader);
    all.add(&ReadIndexAnswer::TimedOut);
    let measured = Some(Measured { term: 4, answered_us: 1_000_000, ahead_us: -250 });
    let knows = Level::FIRST;
    let usual = Later::default();
    let beat =
        BeatMessage { node: NodeId(2), incarnation: 11, number: 3, measured, drains: false, knows, offer: usual };
    all.add(&beat);
    let offer = Later(Some(Box::new(Offer { weight: 50, strained: true })));
    all.add(&BeatMessage { offer, ..beat });
    all.add(&BeatAnswer::Leader {
        term: 4,
        clock: LeaderClock { answered_us: 5, wall_us: 6 },
        lease: Lease { holders_at: 300, grant_ms: 1500 },
    });
    all.add(&BeatAnswer::NotLeader);
    all.add(&MembersMessage::Add { node: NodeId(4), peer: "10.0.0.4:7801".into() });
    all.add(&MembersMessage::AddLearner { node: NodeId(4), peer: "10.0.0.4:7801".into() });
    all.add(&MembersMessage::Remove { node: NodeId(4) });
    all.add(&MembersMessage::Transfer { to: NodeId(2) });
    all.add(&MembersAnswer::Done);
    for error in [
        MembershipError::NoLeader,
        MembershipError::NotMember(NodeId(4)),
        MembershipError::AlreadyMember(NodeId(4)),
        MembershipError::LastVoter(NodeId(4)),
        MembershipError::Refused("why".into()),
        MembershipError::TimedOut,
    ] {
        all.add(&MembersAnswer::Failed(error));
    }
    all.add(&HelloAnswer {
        node: NodeId(2),
        api: "10.0.0.2:7701".into(),
        cluster: Some(5),
        empty: false,
        voters: vec![NodeId(1), NodeId(2)],
        wall: Timestamp::from_millis(1_800_000_000_000),
        knows,
    });
    all.add(&FoundMessage { cluster: 5, nodes: vec![(NodeId(1), "10.0.0.1:7801".into())] });
    all.add(&FoundAnswer::Accepted);
    all.add(&FoundAnswer::Refused("why".into()));
    all.add(&StandingMessage { node: NodeId(2) });
    all.add(&StandingAnswer { term: 4, acknowledged: Some(300), removed: false, nobody_stays: true });
    for asked in [
        Asked::Printed { from: 3, wait: Millis(200) },
        Asked::HeldBy,
        Asked::PrintedBy { attempt: 2, from: 3, wait: Millis(200) },
    ] {
        all.add(&AboutRunMessage { run: RunId(7), asked });
    }
    let items = vec![LogLine { number: 3, error: true, text: "oh\n".into() }];
    let log = Some(RunLog { node: NodeId(2), attempt: 1, ended: true, items, next: 4 });
    all.add(&AboutRun { log, held_by: Some("why".into()) });
    let mut types = types_in(&["src"]);
    types.extend(MESSAGES.iter().map(|name| (*name).to_owned()));
    all.check(&types);
}
