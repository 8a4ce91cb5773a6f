//! Draws a workflow's steps as a tree, in Mermaid or in DOT. The size of each drawing is linear in steps and needs.

use campanile_model::api::StepView;
use campanile_model::{Graph, Join, Rejection, Step, StepState, Target, Workflow};
use clap::ValueEnum;
use serde::Serialize;

use super::steps::describe_counts;
use super::terminal::sanitize;

/// The deepest level of the tree. Deeper steps start a new tree at the left margin.
const MAX_TREE_DEPTH: usize = 12;

#[derive(Clone, Copy, Debug, Default, ValueEnum)]
pub enum Format {
    #[default]
    Tree,
    Mermaid,
    Dot,
}

#[derive(Serialize)]
pub struct Drawing {
    items: Vec<Node>,
    /// For each step, the positions of the steps that need it.
    #[serde(skip)]
    successors: Vec<Vec<usize>>,
}

#[derive(Serialize)]
struct Node {
    step: String,
    needs: Vec<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    finally: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    state: Option<StepState>,
    /// What the step does or, in a run, how far it is.
    summary: String,
}

impl Drawing {
    /// Fails if the steps do not form a directed acyclic graph.
    pub fn of(workflow: &Workflow) -> Result<Self, Rejection> {
        let node = |(position, (name, step)): (usize, &(String, Step))| Node {
            step: name.clone(),
            needs: step.needs.clone(),
            finally: position >= workflow.steps.len(),
            state: None,
            summary: summarize(step),
        };
        let successors = Graph::of(workflow)?.successors;
        Ok(Self { items: workflow.all_steps().enumerate().map(node).collect(), successors })
    }

    /// Draws all steps of a run, which lists its `finally` steps last.
    pub fn of_run(steps: &[StepView]) -> Result<Self, Rejection> {
        let add = |workflow: Workflow, view: &StepView| {
            let step = Step::default().needs(&view.needs);
            if view.finally { workflow.finally(&view.step, step) } else { workflow.step(&view.step, step) }
        };
        let mut drawing = Self::of(&steps.iter().fold(Workflow::default(), add))?;
        for (node, view) in drawing.items.iter_mut().zip(steps) {
            let items = view.items.map(|items| format!(", items: {}", describe_counts(items)));
            let undo = view.undo.as_ref().map(|undo| format!(", undo {}", undo.state.as_str()));
            node.summary = format!("{}{}{}", view.state.as_str(), items.unwrap_or_default(), undo.unwrap_or_default());
            node.state = Some(view.state);
        }
        Ok(drawing)
    }

    pub fn render(&self, format: Format) -> String {
        let lines = match format {
            Format::Tree => self.tree(),
            Format::Mermaid => self.mermaid(),
            Format::Dot => self.dot(),
        };
        lines.join("\n") + "\n"
    }

    fn nodes(&self, finally: bool) -> impl DoubleEndedIterator<Item = (usize, &Node)> {
        self.items.iter().enumerate().filter(move |(_, node)| node.finally == finally)
    }

    fn edges(&self) -> impl Iterator<Item = (usize, usize)> {
        self.successors.iter().enumerate().flat_map(|(from, all)| all.iter().map(move |to| (from, *to)))
    }

    /// Shows each step once, under the last of its needs. A step lists the needs that its place does not show.
    fn tree(&self) -> Vec<String> {
        let mut unmet: Vec<usize> = self.items.iter().map(|node| node.needs.len()).collect();
        let mut lines = Vec::new();
        for finally in [false, true] {
            let roots = self.nodes(finally).rev().filter(|(_, node)| node.needs.is_empty());
            let mut roots: Vec<usize> = roots.map(|(position, _)| position).collect();
            lines.extend((finally && !roots.is_empty()).then(|| "\nfinally:".to_owned()));
            // Each entry has a step, its parent, and for each level above it whether a sibling follows.
            let mut stack: Vec<(usize, Option<&str>, Vec<bool>)> = Vec::new();
            while let Some((position, parent, levels)) = stack.pop().or_else(|| Some((roots.pop()?, None, Vec::new())))
            {
                let node = &self.items[position];
                lines.push(tree_line(node, parent, &levels));
                let mut has_sibling = false;
                for &successor in self.successors[position].iter().rev() {
                    unmet[successor] -= 1;
                    if unmet[successor] == 0 && levels.len() == MAX_TREE_DEPTH {
                        roots.push(successor);
                    } else if unmet[successor] == 0 {
                        stack.push((successor, Some(node.step.as_str()), [&levels[..], &[has_sibling]].concat()));
                        has_sibling = true;
                    }
                }
            }
        }
        lines
    }

    fn mermaid(&self) -> Vec<String> {
        let node = |(position, node): (usize, &Node)| {
            let class = node.state.map(|state| format!(":::{}", state.as_str())).unwrap_or_default();
            format!("  s{position}[\"{}<br/>{}\"]{class}", mermaid_text(&node.step), mermaid_text(&node.summary))
        };
        let mut lines = vec!["flowchart TD".to_owned()];
        lines.extend(self.nodes(false).map(node));
        if self.nodes(true).next().is_some() {
            lines.push("  subgraph finally".into());
            lines.extend(self.nodes(true).map(node).map(|line| format!("  {line}")));
            lines.push("  end".into());
        }
        lines.extend(self.edges().map(|(from, to)| format!("  s{from} --> s{to}")));
        let states: std::collections::BTreeSet<StepState> = self.items.iter().filter_map(|node| node.state).collect();
        let class = |state: StepState| format!("  classDef {} fill:{},color:#000", state.as_str(), colour(state));
        lines.extend(states.into_iter().map(class));
        lines
    }

    fn dot(&self) -> Vec<String> {
        let node = |(position, node): (usize, &Node)| {
            let fill = node.state.map(|state| format!(", style=filled, fillcolor=\"{}\"", colour(state)));
            let name = dot_text(&node.step);
            let summary = dot_text(&node.summary);
            format!("  s{position} [label=\"{name}\\n{summary}\"{}];", fill.unwrap_or_default())
        };
        let mut lines = vec!["digraph workflow {".to_owned(), "  node [shape=box];".to_owned()];
        lines.extend(self.nodes(false).map(node));
        if self.nodes(true).next().is_some() {
            lines.push("  subgraph cluster_finally {\n    label=\"finally\";".into());
            lines.extend(self.nodes(true).map(node).map(|line| format!("  {line}")));
            lines.push("  }".into());
        }
        lines.extend(self.edges().map(|(from, to)| format!("  s{from} -> s{to};")));
        lines.push("}".into());
        lines
    }
}

fn tree_line(node: &Node, parent: Option<&str>, levels: &[bool]) -> String {
    let branch = |(level, has_sibling): (usize, &bool)| match (level + 1 == levels.len(), has_sibling) {
        (true, true) => "├─ ",
        (true, false) => "└─ ",
        (false, true) => "│  ",
        (false, false) => "   ",
    };
    let indent: String = levels.iter().enumerate().map(branch).collect();
    let others: Vec<&str> = node.needs.iter().map(String::as_str).filter(|need| Some(*need) != parent).collect();
    let also = if parent.is_some() { "also " } else { "" };
    let needs = if others.is_empty() { String::new() } else { format!("; {also}needs {}", others.join(", ")) };
    sanitize(&format!("{indent}{}  ({}{needs})", node.step, node.summary), false)
}

/// Says what a step does, and when.
fn summarize(step: &Step) -> String {
    let join = match step.join {
        Join::Strict => Some("join strict".to_owned()),
        Join::Always => Some("join always".to_owned()),
        Join::First => Some("join first".to_owned()),
        Join::Count(count) => Some(format!("join {count}")),
        _ => None,
    };
    let parts = [
        step.target.as_ref().map(target_of),
        step.task.as_ref().map(|task| format!("task {task}")),
        step.sleep.map(|sleep| format!("sleep {sleep}")),
        step.sleep_until.as_ref().map(|time| format!("sleep until {}", time.trim())),
        step.repeat.as_ref().map(|repeat| format!("repeat until {}", repeat.until.trim())),
        step.signal.as_ref().map(|_| "signal".to_owned()),
        step.event.as_ref().map(|event| format!("event {}", event.kind)),
        join,
        step.condition.as_ref().map(|condition| format!("if {}", condition.trim())),
        step.for_each.as_ref().map(|_| "for each".to_owned()),
        step.optional.then(|| "optional".to_owned()),
        step.undo.as_ref().map(|_| "with undo".to_owned()),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

fn colour(state: StepState) -> &'static str {
    match state {
        StepState::Succeeded => "#c8e6c9",
        StepState::Running => "#bbdefb",
        StepState::Failed => "#ffcdd2",
        StepState::Cancelled | StepState::Blocked => "#ffe0b2",
        StepState::Skipped => "#e0e0e0",
        _ => "#ffffff",
    }
}

/// Escapes every character that Mermaid could take for syntax, HTML or Markdown.
fn mermaid_text(text: &str) -> String {
    let mut escaped = String::new();
    let mut is_in_word = false;
    for c in sanitize(text, false).chars() {
        // An underscore inside a word cannot start emphasis.
        if c.is_alphanumeric() || " .,-/".contains(c) || (c == '_' && is_in_word) {
            escaped.push(c);
        } else {
            escaped.push_str(&format!("#{};", u32::from(c)));
        }
        is_in_word = c.is_alphanumeric();
    }
    escaped
}

fn dot_text(text: &str) -> String {
    sanitize(text, false).replace('\\', "\\\\").replace('"', "\\\"").replace('&', "&amp;")
}

/// Formats a number of steps.
pub fn count_steps(count: usize) -> String {
    format!("{count} step{}", if count == 1 { "" } else { "s" })
}

/// Describes a target in one line.
pub fn target_of(target: &Target) -> String {
    match target {
        Target::Http(http) => format!("{} {}", http.method.as_str(), http.url),
        Target::Queue(queue) => format!("queue {}", queue.name),
        Target::Exec(exec) => format!("{} {}", if exec.shell { "shell" } else { "exec" }, exec.argv.join(" ")),
        Target::Handler(handler) => format!("handler {}", handler.name),
        Target::Publish(publish) => format!("publish {} to {}", publish.topic, publish.broker),
        Target::Backup(backup) => format!("backup to {}, keeping {}", backup.to, backup.keep),
        Target::Plugin(plugin) => match &plugin.version {
            Some(version) => format!("plug-in {}@{version}", plugin.name),
            None => format!("plug-in {}", plugin.name),
        },
        Target::Workflow(workflow) => format!("workflow of {}", count_steps(workflow.steps.len())),
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::Millis;

    use super::*;

    fn step(needs: &[&str]) -> Step {
        Step::task("t").needs(needs.iter().copied())
    }

    fn diamond() -> Drawing {
        let workflow = Workflow::default()
            .step("d", step(&["b", "c"]))
            .step("a", Step::sleep(Millis(1000)))
            .step("b", step(&["a"]).only_if("x > 1"))
            .step("c", step(&["a"]))
            .finally("z", step(&[]));
        Drawing::of(&workflow).unwrap()
    }

    #[test]
    fn tree_shows_each_step_once_after_its_needs() {
        let expected = "\
a  (sleep 1s)
├─ b  (task t, if x > 1)
└─ c  (task t)
   └─ d  (task t; also needs b)

finally:
z  (task t)
";
        assert_eq!(diamond().render(Format::Tree), expected);
    }

    #[test]
    fn tree_of_many_diamonds_in_a_row_stays_narrow() {
        let mut workflow = Workflow::default().step("j0", step(&[]));
        for level in 0..3333 {
            let top = format!("j{level}");
            let left = format!("l{level}");
            let right = format!("r{level}");
            workflow = workflow.step(&left, step(&[&top])).step(&right, step(&[&top]));
            workflow = workflow.step(format!("j{}", level + 1), step(&[&left, &right]));
        }
        let tree = Drawing::of(&workflow).unwrap().render(Format::Tree);
        assert_eq!(tree.lines().count(), 10_000);
        assert!(tree.lines().all(|line| line.chars().count() < 80));
        assert!(tree.contains("\nl6  (task t; needs j6)\nr6  (task t; needs j6)\n└─ j7  (task t; also needs l6)\n"));
    }

    #[test]
    fn mermaid_and_dot_have_every_edge() {
        let mermaid = diamond().render(Format::Mermaid);
        let dot = diamond().render(Format::Dot);
        assert!(mermaid.starts_with("flowchart TD\n  s0[\"d<br/>task t\"]\n"), "{mermaid}");
        assert!(mermaid.ends_with("  end\n  s1 --> s2\n  s1 --> s3\n  s2 --> s0\n  s3 --> s0\n"), "{mermaid}");
        assert!(dot.ends_with("  }\n  s1 -> s2;\n  s1 -> s3;\n  s2 -> s0;\n  s3 -> s0;\n}\n"), "{dot}");
    }

    #[test]
    fn names_stay_text() {
        let drawing = Drawing::of_run(&[StepView::new("_a_b\"<i>\\&\n\u{1b}", StepState::Failed)]).unwrap();
        assert_eq!(drawing.render(Format::Tree), "_a_b\"<i>\\& \u{fffd}  (failed)\n");
        let mermaid = drawing.render(Format::Mermaid);
        assert!(mermaid.contains(r##"s0["#95;a_b#34;#60;i#62;#92;#38; #65533;<br/>failed"]:::failed"##), "{mermaid}");
        assert!(mermaid.contains("classDef failed"), "{mermaid}");
        let dot = drawing.render(Format::Dot);
        assert!(dot.contains("label=\"_a_b\\\"<i>\\\\&amp; \u{fffd}\\nfailed\", style=filled"), "{dot}");
    }
}
