//! The shape of a workflow, and the check that its steps were executed as that shape requires.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use campanile_model::{QueueTarget, RunId, Step, Target, TaskSpec, Workflow};
use serde::Deserialize;

use super::QUEUE;

/// Each step's name, and the steps that it needs.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Graph {
    steps: BTreeMap<String, Vec<String>>,
}

/// A worker has executed a step of a workflow run.
#[derive(Clone, Debug)]
pub struct Execution {
    pub run: RunId,
    pub step: String,
}

impl Graph {
    pub fn new(steps: &[(&str, &[&str])]) -> Self {
        let owned = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        Self { steps: steps.iter().map(|(name, needs)| ((*name).to_owned(), owned(needs))).collect() }
    }

    /// Parses `{"steps": {"a": [], "b": ["a"]}}`. Other fields are ignored.
    pub fn parse(json: &str) -> Result<Self> {
        let graph: Self = serde_json::from_str(json).context(r#"expected {"steps": {"a": [], "b": ["a"]}}"#)?;
        ensure!(!graph.steps.is_empty(), "the graph has no steps");
        graph.widths()?;
        Ok(graph)
    }

    /// Generates layers of these widths. Each step needs up to `needs` steps of the layer before it.
    pub fn layered(widths: &[usize], needs: usize) -> Self {
        let name = |layer: usize, place: usize| format!("s{layer:03}-{place:03}");
        let mut steps = BTreeMap::new();
        for (layer, width) in widths.iter().enumerate() {
            let before = layer.checked_sub(1).map_or(0, |before| widths[before]);
            for place in 0..*width {
                let needs = (0..needs.min(before)).map(|n| name(layer - 1, (place * needs + n) % before));
                steps.insert(name(layer, place), needs.collect());
            }
        }
        Self { steps }
    }

    /// Generates a graph of about `size` steps, with this graph's depth, the proportions of its layers, and up to its
    /// mean number of needs.
    pub fn scaled(&self, size: usize) -> Result<Self> {
        let scale = |width: usize| ((width * size + self.size() / 2) / self.size()).max(1);
        let widths: Vec<usize> = self.widths()?.into_iter().map(scale).collect();
        let needs: usize = self.steps.values().map(Vec::len).sum();
        Ok(Self::layered(&widths, needs.div_ceil(self.size())))
    }

    /// Returns the number of steps in each layer. A step is in the layer after the last one that it needs.
    fn widths(&self) -> Result<Vec<usize>> {
        let mut successors: BTreeMap<&String, Vec<&String>> = BTreeMap::new();
        for (name, needs) in &self.steps {
            for need in needs {
                ensure!(self.steps.contains_key(need), "step {name:?} needs {need:?}, which does not exist");
                successors.entry(need).or_default().push(name);
            }
        }
        let mut open: BTreeMap<_, _> = self.steps.iter().map(|(name, needs)| (name, needs.len())).collect();
        let mut layer: Vec<_> = open.iter().filter(|(_, needs)| **needs == 0).map(|(name, _)| *name).collect();
        let mut widths = Vec::new();
        while !layer.is_empty() {
            widths.push(layer.len());
            for successor in std::mem::take(&mut layer).into_iter().filter_map(|name| successors.get(name)).flatten() {
                let needs = open.entry(*successor).or_default();
                *needs -= 1;
                layer.extend((*needs == 0).then_some(*successor));
            }
        }
        ensure!(widths.iter().sum::<usize>() == self.size(), "the graph has a cycle");
        Ok(widths)
    }

    /// Returns the number of steps.
    pub fn size(&self) -> usize {
        self.steps.len()
    }

    /// Returns a task without schedules, whose steps all go to [`QUEUE`].
    pub fn task(&self) -> TaskSpec {
        let workflow = self.steps.iter().fold(Workflow::default(), |workflow, (name, needs)| {
            workflow.step(name, Step::target(Target::Queue(QueueTarget::new(QUEUE))).needs(needs))
        });
        TaskSpec::plain(Vec::new(), Target::Workflow(workflow.into()))
    }

    /// Checks that each run executed each step exactly once and after its needs, and that nothing else was executed.
    /// `executions` are in the order in which the steps' work ended.
    pub fn check(&self, runs: &[RunId], executions: &[Execution]) -> Result<()> {
        let mut positions = BTreeMap::new();
        for (position, Execution { run, step }) in executions.iter().enumerate() {
            ensure!(runs.contains(run) && self.steps.contains_key(step), "step {step:?} of {run} was not expected");
            ensure!(positions.insert((run, step), position).is_none(), "step {step:?} of {run} was executed twice");
        }
        for run in runs {
            let position = |step| {
                positions.get(&(run, step)).copied().with_context(|| format!("step {step:?} of {run} was not executed"))
            };
            for (step, needs) in &self.steps {
                let own = position(step)?;
                for need in needs {
                    ensure!(position(need)? < own, "step {step:?} of {run} was executed before {need:?}");
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scaled_graph_keeps_its_depth_and_proportions() {
        let graph = Graph::layered(&[100, 1800, 1, 99], 3);
        assert_eq!(graph.widths().unwrap(), [100, 1800, 1, 99]);
        assert_eq!(graph.scaled(200).unwrap().widths().unwrap(), [10, 180, 1, 10]);
    }

    #[test]
    fn a_join_needs_the_whole_layer() {
        let first = "s000-000";
        let second = "s000-001";
        let expected = Graph::new(&[(first, &[]), (second, &[]), ("s001-000", &[first, second])]);
        assert_eq!(Graph::layered(&[2, 1], 2), expected);
    }

    #[test]
    fn invalid_graphs_are_rejected() {
        let graph = Graph::parse(r#"{"name": "n", "steps": {"a": ["b"], "b": []}}"#).unwrap();
        assert_eq!(graph, Graph::new(&[("a", &["b"]), ("b", &[])]));
        for (json, error) in [
            ("[1]", "expected"),
            (r#"{"steps": {}}"#, "no steps"),
            (r#"{"steps": {"a": ["b"]}}"#, "does not exist"),
            (r#"{"steps": {"a": ["b"], "b": ["a"], "c": []}}"#, "cycle"),
        ] {
            assert!(Graph::parse(json).unwrap_err().to_string().contains(error), "{json}");
        }
    }

    #[test]
    fn each_step_must_be_executed_once_and_in_order() {
        let check = |steps: &str| {
            let executions: Vec<_> = steps.chars().map(|step| Execution { run: RunId(1), step: step.into() }).collect();
            Graph::new(&[("a", &[]), ("b", &["a"])]).check(&[RunId(1)], &executions)
        };
        check("ab").unwrap();
        for (steps, error) in [("a", "not executed"), ("abb", "twice"), ("ba", "before"), ("abc", "not expected")] {
            assert!(check(steps).unwrap_err().to_string().contains(error), "{steps}");
        }
    }
}
