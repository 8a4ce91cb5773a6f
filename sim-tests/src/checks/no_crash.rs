//! Checks that no node crashes, whatever faults are injected, by reading the nodes' lifecycle events.
//!
//! - A node may stop on request or after a disk failure, but never panics or dies of a signal that the test did not
//!   send.
//! - After an injected panic in a component, the node stops promptly and names that component.
//! - No node stops because the cluster's feature level was raised beyond what it supports.
//! - While the cluster is healthy, a node answers when the test reads its state.

use campanile_model::NodeId;

use super::index::Facts;
use super::report::Report;
use crate::history::{Event, NodeEvent};
use crate::verdict::Finding;

/// The text that follows the component's name in the message of an injected panic.
const INJECTED_PANIC: &str = " panics on purpose";
/// How soon a node must stop after an injected panic, in microseconds.
const STOP_TIMEOUT: u64 = 1_000_000;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("no_crash");
    // Injected panics whose node has not stopped yet: node, component and time.
    let mut panicked: Vec<(NodeId, &str, u64)> = Vec::new();
    for timed in &facts.history.events {
        match &timed.event {
            Event::Node { node, what } => {
                report.count_check();
                match what {
                    NodeEvent::Crashed { how } => match injected_panic_component(how) {
                        Some(component) => panicked.push((*node, component, timed.t)),
                        None => report.violated(timed.t, format!("node {node} crashed: {how}")),
                    },
                    NodeEvent::Stopped { reason } => {
                        // The plan downgrades nodes only before the feature level is raised.
                        report.check(!reason.contains("feature level"), timed.t, || {
                            format!("node {node} stopped because of the cluster's feature level: {reason}")
                        });
                        let own: Vec<_> =
                            panicked.extract_if(.., |(panicked_node, ..)| panicked_node == node).collect();
                        // The reason must name a panic. Another component may report that this one has stopped, but
                        // that can take much longer.
                        let is_named = own.iter().any(|(_, name, _)| reason.contains(&format!("{name} panicked")));
                        // A disk that fails at the same moment may be reported first.
                        let has_cause = is_named || reason.contains("the simulated disk");
                        for (_, component, t) in own {
                            report.check(has_cause && timed.t <= t + STOP_TIMEOUT, timed.t, || {
                                format!(
                                    "component {component} of node {node} panicked, but the node stopped late or \
                                     for another reason: {reason}"
                                )
                            });
                        }
                    }
                    NodeEvent::Killed | NodeEvent::PowerCut => {
                        panicked.retain(|(panicked_node, ..)| panicked_node != node)
                    }
                    _ => {}
                }
            }
            Event::ObservationFailed { node, what, error } => {
                report.check(!facts.is_healthy(timed.t, timed.t), timed.t, || {
                    format!("node {node} failed to report {what} while the cluster was healthy: {error}")
                })
            }
            _ => {}
        }
    }
    for (node, component, t) in panicked {
        report.check(t + STOP_TIMEOUT > facts.history.end(), t, || {
            format!("component {component} of node {node} panicked, but the node kept running")
        });
    }
    report.finish_if_any("node lifecycle events")
}

/// Returns the component named in a panic message, if the panic was injected.
fn injected_panic_component(message: &str) -> Option<&str> {
    let (before, _) = message.split_once(INJECTED_PANIC)?;
    Some(before.rsplit('\n').next().unwrap_or(before))
}

#[cfg(test)]
mod tests {
    use campanile_model::NodeId;

    use super::super::testing::*;
    use crate::history::{Event, NodeEvent};
    use crate::plan::{Fault, NodeSelector};

    const NAME: &str = "no_crash";

    #[test]
    fn crash_is_a_violation() {
        let stopped = || Script::new().started(1).node(1, NodeEvent::Stopped { reason: "exit status 1".into() });
        accepts(NAME, stopped().killed(2));
        refuses(NAME, stopped().node(2, NodeEvent::Crashed { how: "signal 11".into() }));
        not_applicable(NAME, Script::new());
    }

    #[test]
    fn stopping_for_the_feature_level_is_a_violation() {
        let reason = "the cluster is at feature level 2, and this build knows levels up to 1: run a newer one";
        refuses(NAME, Script::new().started(1).node(1, NodeEvent::Stopped { reason: reason.into() }));
    }

    #[test]
    fn node_must_stop_after_a_component_panics() {
        let how = "panicked at supervisor.rs:1:1:\nscheduler panics on purpose";
        let panicked = || Script::new().started(1).at(1000).node(1, NodeEvent::Crashed { how: how.into() });
        let stopped = |script: Script, reason: &str| script.node(1, NodeEvent::Stopped { reason: reason.into() });
        accepts(NAME, stopped(panicked().at(1010), "scheduler panicked: ..."));
        let twice = panicked().node(1, NodeEvent::Crashed { how: "api panics on purpose".into() });
        accepts(NAME, stopped(twice.at(1010), "api panicked: ..."));
        accepts(NAME, stopped(panicked().at(1010), "identity file: the simulated disk failed to sync"));
        refuses(NAME, stopped(panicked().at(1010), "the disk is full"));
        refuses(NAME, stopped(panicked().at(1010), "scheduler has stopped"));
        refuses(NAME, stopped(panicked().at(2001), "scheduler panicked: ..."));
        refuses(NAME, panicked().at(2001).started(2));
        accepts(NAME, panicked().killed(1).at(2001).started(2));
    }

    #[test]
    fn healthy_node_must_report_its_state() {
        let read_failed =
            || Event::ObservationFailed { node: NodeId(1), what: "its digest".into(), error: "disk".into() };
        refuses(NAME, Script::new().started(1).at(9_000).event(read_failed()));
        let fault = Fault::DiskErrors { node: NodeSelector::Node(NodeId(1)) };
        accepts(NAME, Script::new().started(1).at(9_000).begin(1, fault).event(read_failed()));
    }
}
