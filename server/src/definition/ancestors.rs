//! Finds the steps of a workflow that have certainly ended when another step starts.

use std::cell::OnceCell;

use campanile_model::{Graph, Join, Workflow};

/// A set of steps, as a bitmap.
type Steps = Vec<u64>;

pub(super) struct Ancestors<'a> {
    graph: &'a Graph<'a>,
    joins: Vec<Join>,
    /// For each step, the steps that have ended when its join holds. Computed only if an expression looks beyond the
    /// needs of its step.
    at_start: OnceCell<Vec<Steps>>,
}

impl<'a> Ancestors<'a> {
    pub fn new(workflow: &Workflow, graph: &'a Graph<'a>) -> Self {
        Self { graph, joins: workflow.all_steps().map(|(_, step)| step.join).collect(), at_start: OnceCell::new() }
    }

    /// Returns whether `other` has ended whenever the join of `step` holds.
    pub fn has_ended(&self, other: usize, step: usize) -> bool {
        (self.starts_after_all(step) && self.graph.needs[step].contains(&other))
            || self.at_start.get_or_init(|| self.compute())[step][other / 64] & (1 << (other % 64)) != 0
    }

    fn starts_after_all(&self, step: usize) -> bool {
        match self.joins[step] {
            Join::Count(count) => count as usize >= self.graph.needs[step].len(),
            Join::First => self.graph.needs[step].len() == 1,
            _ => true,
        }
    }

    /// A join of a number can be blocked before all its needs have ended, so a second set for each step has those that
    /// have ended whenever it has. Only `always` runs after a blocked need, and must rely on that set.
    fn compute(&self) -> Vec<Steps> {
        let empty = vec![0; self.joins.len().div_ceil(64)];
        let mut at_start = vec![empty.clone(); self.joins.len()];
        let mut at_end = vec![empty; self.joins.len()];
        for &step in self.graph.order.iter().filter(|step| !self.graph.needs[**step].is_empty()) {
            let join = self.joins[step];
            let needs = &self.graph.needs[step];
            let known = if join == Join::Always { &at_end } else { &at_start };
            at_start[step] = combine(needs, known, self.starts_after_all(step));
            at_end[step] = combine(needs, &at_end, !matches!(join, Join::Count(_) | Join::First));
        }
        at_start
    }
}

/// Returns the steps that have ended when all of `needs` have, or else when any one of them has.
fn combine(needs: &[usize], known: &[Steps], is_all: bool) -> Steps {
    let mut combined = vec![if is_all { 0 } else { u64::MAX }; known[0].len()];
    for &need in needs {
        for (index, (word, known)) in combined.iter_mut().zip(&known[need]).enumerate() {
            let ended = known | (u64::from(index == need / 64) << (need % 64));
            *word = if is_all { *word | ended } else { *word & ended };
        }
    }
    combined
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn join_of_a_number_knows_only_common_ancestors() {
        let step =
            |needs: &[&str], join: serde_json::Value| serde_json::json!({"sleep": "1s", "needs": needs, "join": join});
        let workflow: Workflow = serde_json::from_value(serde_json::json!({"steps": {
            "a": step(&[], "all".into()),
            "b": step(&["a"], "all".into()),
            "c": step(&["a"], "all".into()),
            "first": step(&["b", "c"], 1.into()),
            "both": step(&["b", "c"], 2.into()),
            "next": step(&["both"], "all".into()),
            "always": step(&["both"], "always".into()),
        }}))
        .unwrap();
        let graph = Graph::of(&workflow).unwrap();
        let ancestors = Ancestors::new(&workflow, &graph);
        let ended = |step: &str| -> Vec<&str> {
            let ended = graph.numbers.iter().filter(|(_, other)| ancestors.has_ended(**other, graph.numbers[step]));
            ended.map(|(name, _)| *name).collect()
        };
        assert_eq!(ended("a"), [""; 0]);
        assert_eq!(ended("first"), ["a"]);
        assert_eq!(ended("both"), ["a", "b", "c"]);
        assert_eq!(ended("next"), ["a", "b", "both", "c"]);
        assert_eq!(ended("always"), ["a", "both"]);
    }
}
