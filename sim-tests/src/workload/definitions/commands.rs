//! The stand-in for what nodes execute: commands, handlers, plug-ins and backups. It runs as a command of a node, so it
//! obeys labels, and dies with that node.

use campanile_model::{ExecTarget, Labels, Target};

use crate::scenario::labels::known_labels;

/// The working directory by which the stand-in knows its commands.
const DIRECTORY: &str = "/stand-in";
/// The only exit code that is retried. A job fails a command with another.
const RETRIED: i32 = 75;

/// Returns the command that takes the place of a target in a cluster of this many nodes.
pub fn command_for(target: &Target, nodes: u32) -> ExecTarget {
    let exec = match target {
        Target::Exec(exec) => exec.clone(),
        _ => ExecTarget { capture: true, ..ExecTarget::new(vec![DIRECTORY.to_owned()]) },
    };
    let labels = known_labels(target.labels().unwrap_or(&Labels::new()), nodes);
    ExecTarget { cwd: Some(DIRECTORY.to_owned()), success: vec![0], retry: Some(vec![RETRIED]), labels, ..exec }
}

#[cfg(madsim)]
impl campanile_runner::StandIn for super::StandIns {
    fn plays(&self, exec: &ExecTarget) -> bool {
        exec.cwd.as_deref() == Some(DIRECTORY)
    }

    fn start(&self, program: &campanile_runner::Program) -> campanile_runner::Script {
        use campanile_runner::{End, Script};

        let text = |name: &str| program.run_env.get(&format!("CAMPANILE_{name}")).map(String::as_str);
        let step = text("WORKFLOW").zip(text("STEP"));
        let step = step.map(|(task, step)| (crate::scenario::jobs::step_label(task, step), text("UNDO").is_some()));
        let run = text("RUN_ID").and_then(|run| run.parse().ok()).unwrap_or_default();
        let key = text("OCCURRENCE_ID").unwrap_or_default().to_owned();
        let attempt = self.arrive(run, key, text("TASK").unwrap_or_default(), step);
        let output = match &attempt.output {
            Some(output) if !program.exec.capture_text => output.as_str().into(),
            output => campanile_runner::input(output.as_ref()),
        };
        let end = if attempt.is_lost { End::Abandoned } else { End::Exited(attempt.fails.into()) };
        let stand_ins = self.clone();
        Script {
            takes: attempt.takes,
            output,
            end,
            on_end: Box::new(move || stand_ins.answer(&attempt, !attempt.fails)),
        }
    }
}
