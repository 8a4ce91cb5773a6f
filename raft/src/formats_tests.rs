//! Compatibility fixtures for every peer message and log row: see [`campanile_model::fixtures`].

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::api::{LogLine, RunLog};
use campanile_model::codec::Trailing;
use campanile_model::fixtures::{Fixtures, types_in};
use campanile_model::{Code, Command, Level, Millis, NodeId, Rejection, Reply, RunId, Timestamp};

use crate::encoding::{AppliedMeta, StoredLogId, StoredMembers, StoredOwner, StoredVote};
use crate::error::MembershipError;
use crate::network::wire::*;
use crate::types::PeerNode;

#[test]
fn all_recorded_peer_formats_still_decode() {
    let mut fixtures = Fixtures::new("..", "peers.txt");
    let vote = StoredVote { term: 4, node: 2, committed: true };
    let id = StoredLogId { term: 3, index: 300 };
    let some = Some(id);
    let node = PeerNode { peer: "10.0.0.1:7801".into(), api: "10.0.0.1:7701".into() };
    let membership = StoredMembers {
        voters: vec![BTreeSet::from([1, 2]), BTreeSet::from([2, 3])],
        nodes: BTreeMap::from([(1, node.clone()), (2, node.clone()), (3, node)]),
    };
    fixtures.add(&id);
    fixtures.add(&vote);
    fixtures.add(&StoredOwner { node: 2 });
    fixtures.add(&membership);
    fixtures.add(&AppliedMeta { applied: some, membership_at: None, membership });
    fixtures.add(&PeerVoteRequest { vote, last: some, leadership_transfer: true });
    fixtures.add(&PeerVoteResponse { vote, granted: true, last: None });
    fixtures.add(&TransferRequest { from_leader: vote, to: 3, last: some });
    fixtures.add(&TransferResponse::Accepted);
    fixtures.add(&TransferResponse::VoteChanged { expected: vote, actual: vote });
    fixtures.add(&TransferResponse::LogNotFlushed { expected: some, actual: None });
    fixtures.add(&AppendHead { vote, prev: some, commit: None });
    fixtures.add(&AppendResponse::Matched(some));
    fixtures.add(&AppendResponse::Conflict(id));
    fixtures.add(&AppendResponse::HigherVote(vote));
    fixtures.add(&SnapshotHead { vote, manifest: vec![1, 2, 3] });
    fixtures.add(&SnapshotChunk { file: 1, offset: 70_000, bytes: vec![4, 5] });
    fixtures.add(&PeerSnapshotResponse { vote });
    let commands = vec![Command::TrimTimers { before: Timestamp::from_millis(5) }];
    let proposals = vec![ForwardedProposal { sequence: 9, commands }];
    fixtures.add(&ProposeRequest { term: 4, origin: 77, lane: 2, proposals });
    fixtures.add(&ProposeResponses(vec![
        ProposeResponse::Replies(vec![Reply::Done]),
        ProposeResponse::Rejected(Rejection::new(Code::Conflict, "why").with_field("what")),
        ProposeResponse::NotLeader,
        ProposeResponse::Overloaded { retry_after_ms: 60 },
        ProposeResponse::OutcomeUnknown,
        ProposeResponse::ClockSkew,
    ]));
    fixtures.add(&AppliedRequest { index: 300 });
    fixtures.add(&AppliedResponse);
    fixtures.add(&ReadIndexResponse::At(id));
    fixtures.add(&ReadIndexResponse::NotLeader);
    fixtures.add(&ReadIndexResponse::TimedOut);
    let measured = Some(ClockOffset { term: 4, responded_us: 1_000_000, ahead_us: -250 });
    let max_level = Level::FIRST;
    let default_capacity = Trailing::default();
    let heartbeat = HeartbeatRequest {
        node: NodeId(2),
        incarnation: 11,
        number: 3,
        measured,
        draining: false,
        max_level,
        capacity: default_capacity,
    };
    fixtures.add(&heartbeat);
    let capacity = Trailing(Some(Box::new(Capacity { weight: 50, overloaded: true })));
    fixtures.add(&HeartbeatRequest { capacity, ..heartbeat });
    fixtures.add(&HeartbeatResponse::Leader {
        term: 4,
        clock: LeaderClock { responded_us: 5, wall_us: 6 },
        lease: Lease { granted_at: 300, grant_ms: 1500 },
    });
    fixtures.add(&HeartbeatResponse::NotLeader);
    fixtures.add(&MembersRequest::Add { node: NodeId(4), peer: "10.0.0.4:7801".into() });
    fixtures.add(&MembersRequest::AddLearner { node: NodeId(4), peer: "10.0.0.4:7801".into() });
    fixtures.add(&MembersRequest::Remove { node: NodeId(4) });
    fixtures.add(&MembersRequest::Transfer { to: NodeId(2) });
    fixtures.add(&MembersResponse::Done);
    for error in [
        MembershipError::NoLeader,
        MembershipError::NotMember(NodeId(4)),
        MembershipError::AlreadyMember(NodeId(4)),
        MembershipError::LastVoter(NodeId(4)),
        MembershipError::Refused("why".into()),
        MembershipError::TimedOut,
    ] {
        fixtures.add(&MembersResponse::Failed(error));
    }
    fixtures.add(&HelloResponse {
        node: NodeId(2),
        api: "10.0.0.2:7701".into(),
        cluster: Some(5),
        empty: false,
        voters: vec![NodeId(1), NodeId(2)],
        wall: Timestamp::from_millis(1_800_000_000_000),
        max_level,
    });
    fixtures.add(&BootstrapRequest { cluster: 5, nodes: vec![(NodeId(1), "10.0.0.1:7801".into())] });
    fixtures.add(&BootstrapResponse::Accepted);
    fixtures.add(&BootstrapResponse::Refused("why".into()));
    fixtures.add(&SelfCheckRequest { node: NodeId(2) });
    fixtures.add(&SelfCheckResponse { term: 4, acknowledged: Some(300), removed: false, all_draining: true });
    for query in [
        RunQuery::Output { from: 3, wait: Millis(200) },
        RunQuery::BlockedBy,
        RunQuery::AttemptOutput { attempt: 2, from: 3, wait: Millis(200) },
    ] {
        fixtures.add(&RunQueryRequest { run: RunId(7), query });
    }
    let items = vec![LogLine { number: 3, error: true, text: "oh\n".into() }];
    let log = Some(RunLog { node: NodeId(2), attempt: 1, ended: true, items, next: 4, unreachable: Vec::new() });
    fixtures.add(&RunQueryReply { log, blocked_by: Some("why".into()) });
    let mut load = campanile_model::api::NodeLoad::default();
    load.node = NodeId(2);
    load.disk_free_bytes = 5;
    load.disk_total_bytes = 9;
    load.samples.push(Default::default());
    load.samples[0].decisions = 1;
    load.samples[0].webhooks = 2;
    load.samples[0].requests = 3;
    fixtures.add(&LoadRequest);
    let worker = campanile_model::WorkerName { namespace: "default".into(), name: "w".into() };
    fixtures.add(&EndClaimRequest { worker, claim_id: "17".into() });
    fixtures.add(&EndClaimResponse);
    fixtures.add(&LoadResponse(load));
    let mut types = types_in(&["src"]);
    types.extend(MESSAGES.iter().map(|name| (*name).to_owned()));
    fixtures.check(&types);
}
