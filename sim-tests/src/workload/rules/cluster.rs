//! Commands about access and about the cluster, most of which a single node without authentication would never write.

use campanile_model::{
    AccessToken, Actor, AuditRow, Command, Grant, Millis, NodeId, Right, Role, Secret, ShardId, Timestamp,
};
use rand::RngExt;

use super::Generator;

/// The nodes from this id on are in no membership. The leader soon marks one as lost, and recovers its attempts.
const FIRST_ABSENT_NODE: u64 = 100;

impl Generator {
    pub(super) fn change_access(&mut self) -> Option<Command> {
        let namespace = self.namespace().to_owned();
        let name = self.pick(&["ann", "bob"]).to_owned();
        let now = self.now();
        Some(match self.rng.random_range(0..11) {
            0 => Command::PutRole { name, role: Role { rights: vec![Right::Read], tokens_expire_with_maker: false } },
            1 => Command::DeleteRole { name },
            2 | 3 => {
                let grant =
                    Grant { role: self.pick(&["ann", "admin"]).into(), namespace: Some(namespace), queues: Vec::new() };
                let token = AccessToken {
                    hash: self.rng.random(),
                    grants: vec![grant],
                    created_at: now,
                    created_by: String::new(),
                    expires_at: None,
                    used_at: None,
                    makers: Vec::new(),
                };
                Command::CreateToken { name, token: Box::new(token) }
            }
            4 => Command::RevokeToken { name },
            5 => Command::UseTokens { names: vec![name] },
            6 => {
                let secret = Secret { value: self.count.to_string(), before: None, changed_at: now, hosts: Vec::new() };
                Command::PutSecret { namespace, name, secret: Box::new(secret), instead_of: None }
            }
            7 => Command::DeleteSecret { namespace, name },
            8 => {
                let by = Actor { name, ..Actor::default() };
                Command::Audit { rows: vec![AuditRow { by, did: "read".into(), count: 1, ..AuditRow::default() }] }
            }
            9 => Command::TrimAudit { before: now.saturating_sub(Millis::from_secs(5)), kept: 20, max_rows: 4 },
            _ => Command::ReplaceFileToken {
                name,
                retired: Box::new(self.rng.random()),
                current: Box::new(self.rng.random()),
            },
        })
    }

    pub(super) fn change_cluster(&mut self) -> Option<Command> {
        let node = NodeId(FIRST_ABSENT_NODE + self.count / 2000);
        let first = self.rng.random_range(0..ShardId::COUNT);
        let shards = (first..ShardId::COUNT).map(|shard| (ShardId(shard), node)).collect();
        let name = self.task_name();
        let task = self.view().find_task(&name).ok()?;
        Some(match (self.rng.random_range(0..12), task) {
            (0 | 1, _) => Command::NodeUp { node, incarnation: self.pick(&[1, 2]), shards },
            (2, _) => Command::MoveShards { shards },
            (3, _) => Command::NodeLost { node, shards: Vec::new() },
            (4, _) => Command::NodeRemoved { node },
            (5, _) => Command::ResumeCluster,
            (6, _) => Command::IndexRuns { max_runs: 3 },
            (7, _) => Command::SetBroker { name: "unknown".into(), broker: None },
            (8, Some(task)) => Command::SealTask { task: task.id, version: task.version, sealed: Vec::new() },
            (9, Some(task)) => Command::TrimLedger { task: task.id, before: Timestamp::MIN, max_lines: 3 },
            (10, Some(task)) => {
                let wake_at = self.now().saturating_add(self.span_up_to(500));
                Command::PostponeTimer { task: task.id, version: task.version, wake_at }
            }
            (_, task) => Command::ExpireTask { task: task?.id, max_lines: 3 },
        })
    }
}
