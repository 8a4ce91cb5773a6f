//! Runs the checks of `doctor` on this node while an alert rule asks for them, and reports the problems to the log.
//!
//! Each node reports its own, so those of a node that is down stay as they were. The leader adds those of the cluster.

use std::collections::BTreeMap;

use campanile_model::api::TokenView;
use campanile_model::{AlertCondition, AlertRule, NodeInfo, limits, text};
use campanile_store::StoreResult;
use tokio::sync::watch;

use crate::health::{self, Finding};
use crate::service::{Principal, ServiceResult};
use crate::transport::common::Api;

/// The interval between checks, in ticks of the node.
const INTERVAL: u32 = 100;
/// The pause after a check is at least this many times as long as the check, which reads every named task.
const PAUSE_FACTOR: u32 = 100;
const MAX_PROBLEMS: usize = 32;

/// Returns only on an error.
pub async fn report(api: Api, info: watch::Sender<NodeInfo>) -> StoreResult<()> {
    let replica = &api.service.replica;
    let interval = replica.timing().tick * INTERVAL;
    let mut of_resources = Vec::new();
    let mut next_reading = replica.clock().instant();
    loop {
        replica.clock().sleep(interval).await;
        let rules = replica.store().view().all_named::<AlertRule>(None)?;
        let mut findings = Vec::new();
        if rules.iter().any(|(.., rule)| matches!(rule.spec.when, AlertCondition::Problems(_))) {
            // Without a result, the last report stands.
            let Ok(cluster) = api.service.cluster_status(&Principal::cluster()).await else { continue };
            findings = health::check_metrics(cluster.node, &api.render_metrics(), api.service.clock.now());
            findings.extend(health::check_own_view(&cluster));
            let began = replica.clock().instant();
            if cluster.leader == Some(cluster.node) {
                if began >= next_reading {
                    let Ok(found) = check_resources(&api).await else { continue };
                    of_resources = found;
                    next_reading = began
                        + (replica.clock().instant().saturating_duration_since(began) * PAUSE_FACTOR)
                            .min(interval * PAUSE_FACTOR);
                }
                findings.extend(health::check_cluster(&cluster).into_iter().chain(of_resources.iter().cloned()));
            }
        }
        let mut problems = BTreeMap::new();
        for finding in findings.into_iter().filter(|finding| finding.is_urgent).take(MAX_PROBLEMS) {
            problems.insert(finding.subject(), text::shorten(finding.message, limits::REASON_BYTES));
        }
        // A measurement that changes is not worth an entry.
        info.send_if_modified(|info| {
            let has_changed = info.problems.as_ref().is_none_or(|reported| reported.keys().ne(problems.keys()));
            if has_changed {
                info.problems = Some(problems);
            }
            has_changed
        });
    }
}

async fn check_resources(api: &Api) -> ServiceResult<Vec<Finding>> {
    let service = &api.service;
    let tokens = service.view().tokens()?.into_iter().map(|(name, row)| TokenView::new(name, row));
    let mut findings: Vec<_> = tokens.filter_map(|token| health::check_token(&token, service.clock.now())).collect();
    let namespaces = service.view().namespaces()?;
    for namespace in namespaces.into_keys() {
        let mut after = None;
        while findings.len() < MAX_PROBLEMS {
            let (page, next) = service.list_findings(&Principal::cluster(), namespace.clone(), after).await?;
            let found = page.iter().map(|found| health::check_definition(&namespace, found));
            findings.extend(found.filter(|finding| finding.is_urgent));
            let Some(next) = next else { break };
            after = Some(next);
        }
    }
    Ok(findings)
}
