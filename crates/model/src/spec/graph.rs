//! Resolves the `needs` of a workflow's steps into a graph, and rejects anything that is not a directed acyclic graph.

use std::collections::{BTreeMap, BTreeSet};

use super::workflow::Workflow;
use crate::{Code, Rejection};

/// The most steps of a cycle that an error message lists.
const CYCLE_STEPS_SHOWN: usize = 12;

/// The edges of a workflow. Steps are numbered as [`Workflow::all_steps`] lists them.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Graph<'a> {
    pub numbers: BTreeMap<&'a str, usize>,
    pub needs: Vec<Vec<usize>>,
    pub successors: Vec<Vec<usize>>,
    /// Every step, after all the steps that it needs.
    pub order: Vec<usize>,
}

impl<'a> Graph<'a> {
    /// Builds the graph. The error names a repeated step, an unknown need or a cycle.
    pub fn of(workflow: &'a Workflow) -> Result<Self, Rejection> {
        let names: Vec<&str> = workflow.all_steps().map(|(name, _)| name.as_str()).collect();
        let is_finally = |step: usize| step >= workflow.steps.len();
        let reject = |step: usize, field: &str, message: String| {
            let path = Workflow::step_path(names[step], is_finally(step));
            Rejection::new(Code::InvalidField, message).with_field(path + field)
        };
        let mut numbers = BTreeMap::new();
        for (step, name) in names.iter().enumerate() {
            if numbers.insert(*name, step).is_some() {
                return Err(reject(step, "", format!("two steps are named {name:?}")));
            }
        }
        let mut needs = vec![Vec::new(); names.len()];
        let mut successors = vec![Vec::new(); names.len()];
        for (step, (name, definition)) in workflow.all_steps().enumerate() {
            for (position, need) in definition.needs.iter().enumerate() {
                let problem = match numbers.get(need.as_str()).copied() {
                    None => format!("step {name:?} needs {need:?}, but there is no such step"),
                    Some(other) if other == step => format!("step {name:?} needs itself, which is a cycle"),
                    Some(other) if is_finally(other) != is_finally(step) => {
                        format!("step {name:?} cannot need {need:?}: `finally` starts after all `steps` have ended")
                    }
                    Some(other) if successors[other].last() == Some(&step) => {
                        format!("step {name:?} lists {need:?} twice")
                    }
                    Some(other) => {
                        needs[step].push(other);
                        successors[other].push(step);
                        continue;
                    }
                };
                return Err(reject(step, &format!(".needs[{position}]"), problem));
            }
        }
        match sort(&needs, &successors) {
            Ok(order) => Ok(Self { numbers, needs, successors, order }),
            Err(cycle) => {
                let mut shown: Vec<&str> = cycle.iter().take(CYCLE_STEPS_SHOWN).map(|step| names[*step]).collect();
                shown.extend((cycle.len() > CYCLE_STEPS_SHOWN).then_some("..."));
                let message = format!("the steps form a cycle: {} -> {}", shown.join(" -> "), shown[0]);
                Err(reject(cycle[0], ".needs", message))
            }
        }
    }
}

/// Sorts the steps with Kahn's algorithm, keeping their order where the edges allow it. The error is a cycle, in which
/// each step is needed by the next.
fn sort(needs: &[Vec<usize>], successors: &[Vec<usize>]) -> Result<Vec<usize>, Vec<usize>> {
    let mut unmet: Vec<usize> = needs.iter().map(Vec::len).collect();
    let mut free: BTreeSet<usize> = (0..needs.len()).filter(|step| unmet[*step] == 0).collect();
    let mut order = Vec::with_capacity(needs.len());
    while let Some(step) = free.pop_first() {
        order.push(step);
        for successor in &successors[step] {
            unmet[*successor] -= 1;
            free.extend((unmet[*successor] == 0).then_some(*successor));
        }
    }
    let Some(mut step) = unmet.iter().position(|count| *count > 0) else { return Ok(order) };
    // Every step that is left needs another that is left, so following the needs must lead into a cycle.
    let mut path = Vec::new();
    let mut positions = BTreeMap::new();
    while !positions.contains_key(&step) {
        positions.insert(step, path.len());
        path.push(step);
        step = needs[step].iter().copied().find(|need| unmet[*need] > 0).unwrap_or(step);
    }
    let mut cycle = path.split_off(positions[&step]);
    cycle[1..].reverse();
    Err(cycle)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Millis, Step};

    fn workflow(steps: &[(&str, &[&str])]) -> Workflow {
        let step = |needs: &[&str]| Step::sleep(Millis(1)).needs(needs.iter().copied());
        steps.iter().fold(Workflow::default(), |workflow, (name, needs)| workflow.step(*name, step(needs)))
    }

    #[test]
    fn order_puts_needs_first_and_otherwise_follows_the_definition() {
        let diamond = workflow(&[("d", &["b", "c"]), ("c", &["a"]), ("b", &["a"]), ("a", &[])]);
        assert_eq!(Graph::of(&diamond).unwrap().order, [3, 1, 2, 0]);
    }

    #[test]
    fn errors_name_the_steps() {
        let error = |steps: &[(&str, &[&str])]| {
            let rejection = Graph::of(&workflow(steps)).unwrap_err();
            format!("{}: {}", rejection.field.unwrap(), rejection.message)
        };
        assert_eq!(
            error(&[("tail", &["a"]), ("a", &["c"]), ("b", &["a"]), ("c", &["b"])]),
            "target.workflow.steps.a.needs: the steps form a cycle: a -> b -> c -> a"
        );
        assert_eq!(
            error(&[("a.1", &["a.1"])]),
            r#"target.workflow.steps["a.1"].needs[0]: step "a.1" needs itself, which is a cycle"#
        );
        assert!(error(&[("a", &["x"])]).ends_with(r#"step "a" needs "x", but there is no such step"#));
        assert!(error(&[("a", &[]), ("b", &["a", "a"])]).ends_with(r#"step "b" lists "a" twice"#));
    }
}
