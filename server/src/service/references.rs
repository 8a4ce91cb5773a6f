//! Checks what definitions refer to against a namespace: for the response to a write, for a dry run, and for the findings.

use std::collections::BTreeSet;

use campanile_model::api::Warning;
use campanile_model::{Need, NodeInfo, TaskName, TaskSpec};
use campanile_runner::Rules;
use campanile_store::{StoreResult, View};

use super::{Consistency, Service};

/// The most warnings of one kind about one definition.
const MAX_LISTED: usize = 3;

/// What a namespace and the nodes offer.
pub(super) struct Offered<'a> {
    view: &'a View,
    namespace: &'a str,
    /// Tasks that are about to be written.
    pub new_tasks: BTreeSet<String>,
    /// The commands that each member allows. `None` if a member has not reported them.
    commands: Option<Vec<Rules>>,
    /// Whether a member writes backups, or has not reported that.
    may_write_backups: bool,
}

impl<'a> Offered<'a> {
    pub fn new(service: &Service, view: &'a View, namespace: &'a str) -> StoreResult<Self> {
        let mut commands = Vec::new();
        let mut may_write_backups = false;
        for member in service.replica.status().nodes {
            let info = view.named::<NodeInfo>("", &member.id.to_string())?;
            may_write_backups |= info.as_ref().is_none_or(|info| info.writes_backups || info.labels.is_none());
            let allowed = info.and_then(|info| info.commands);
            commands.push(allowed.map(|allowed| Rules {
                programs: allowed.programs,
                users: Vec::new(),
                shell: allowed.shell,
            }));
        }
        Ok(Self {
            view,
            namespace,
            new_tasks: BTreeSet::new(),
            commands: commands.into_iter().collect(),
            may_write_backups,
        })
    }

    fn meets(&self, need: Need<'_>) -> StoreResult<bool> {
        let Self { view, namespace, .. } = *self;
        Ok(match need {
            Need::Successor(name) | Need::Step(name) => {
                let task = TaskName { namespace: namespace.to_owned(), name: name.to_owned() };
                self.new_tasks.contains(name) || view.find_task(&task)?.is_some()
            }
            Need::Secret(name) => view.secret(namespace, name)?.is_some(),
            Need::Plugin(target) => crate::executor::plugins::find_version(view, namespace, target).is_ok(),
            Need::Command(exec) => {
                self.commands.as_ref().is_none_or(|all| all.iter().any(|rules| rules.may_allow(exec)))
            }
            Need::Backups => self.may_write_backups,
            Need::Queue(_) | Need::Calendar(_) => true,
        })
    }

    /// Returns the warnings about the needs of a definition that are not met.
    pub fn unmet(&self, spec: &TaskSpec) -> StoreResult<Vec<Warning>> {
        let mut warnings = Vec::<Warning>::new();
        for reference in spec.references() {
            if let Need::Successor(name) = reference.need
                && !self.new_tasks.contains(name)
                && let Some(next) =
                    self.view.find_task(&TaskName { namespace: self.namespace.to_owned(), name: name.to_owned() })?
            {
                warnings.extend(
                    self.view.spec(next.id, next.version)?.and_then(|next| reference.unusable_successor(&next)),
                );
            }
            if !self.meets(reference.need)?
                && let Some(warning) = reference.unmet()
                && warnings.iter().all(|other| other.message != warning.message)
                && warnings.iter().filter(|other| other.code == warning.code).count() < MAX_LISTED
            {
                warnings.push(warning);
            }
        }
        Ok(warnings)
    }
}

impl Service {
    /// Returns the warnings about the references of each definition. `new_tasks` count as existing. A failed read gives
    /// none.
    pub(super) async fn reference_warnings(
        &self,
        namespace: &str,
        specs: &[&TaskSpec],
        new_tasks: &BTreeSet<String>,
    ) -> Vec<Vec<Warning>> {
        if specs.iter().all(|spec| spec.references().iter().all(|reference| matches!(reference.need, Need::Queue(_)))) {
            return Vec::new();
        }
        let check = || -> StoreResult<Vec<Vec<Warning>>> {
            let view = self.view();
            let offered = Offered { new_tasks: new_tasks.clone(), ..Offered::new(self, &view, namespace)? };
            specs.iter().map(|spec| offered.unmet(spec)).collect()
        };
        // This node may be behind.
        if check().is_ok_and(|all| all.iter().all(Vec::is_empty))
            || self.barrier(Consistency::Linearizable).await.is_err()
        {
            return Vec::new();
        }
        check().unwrap_or_default()
    }
}
