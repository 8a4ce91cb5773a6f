//! Generates random workflows with their scripts. Their expressions stay within the grammar that the `workflows`
//! checker evaluates, and some of them fail on purpose.

use campanile_model::api::{RetryFrom, RetryRequest, RetryVersion};
use campanile_model::{HttpTarget, Join, Json, Millis, QueueTarget, Repeat, Retry, Signal, Step, Target, Workflow};
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use serde_json::json;

use crate::scenario::workflows::{RunAction, Script, Scripts, TimedAction, label};

const MAX_STEPS: usize = 9;
const MAX_CHILD_STEPS: usize = 3;
const MAX_ITEMS: usize = 4;
const RACERS: [&str; 2] = ["r0", "r1"];
/// Actions happen within this many milliseconds of the trigger, which is about as long as a run takes.
const ACTIONS_WITHIN_MS: u64 = 1500;

/// Generates a workflow with this name, and the child workflows that it may trigger.
pub fn workflow_scripts(name: &str, rng: &mut SmallRng) -> Scripts {
    let mut scripts = Scripts::new();
    let mut child = None;
    for depth in (1..=rng.random_range(0..=2)).rev() {
        let script = Generator::new(rng, child.take(), false).script(MAX_CHILD_STEPS);
        scripts.insert(child.insert(format!("{name}-child-{depth}")).clone(), script);
    }
    let script = Generator::new(rng, child, true).script(MAX_STEPS);
    let mut script = Generator { rng, child: None, is_root: true, script }.extend();
    let list: Vec<u32> = (0..rng.random_range(0..=MAX_ITEMS)).map(|_| rng.random_range(0..4)).collect();
    script.payload = Some(Json::from_value(&json!({"n": rng.random_range(0..4), "list": list})));
    script.at = Some(Millis(rng.random_range(0..500)));
    script.deadline = rng.random_bool(0.08).then(|| Millis(rng.random_range(1000..2000)));
    add_rejections(&mut script, &scripts, rng);
    add_actions(&mut script, rng);
    scripts.insert(name.to_owned(), script);
    scripts
}

/// Rejects some of the steps that wait for a signal. A rejection races with the step's signal and its timeout.
fn add_rejections(script: &mut Script, children: &Scripts, rng: &mut SmallRng) {
    let children = children.iter().map(|(name, child)| (Some(name), &child.definition));
    for (workflow, definition) in children.chain([(None, &script.definition)]) {
        for (step, _) in definition.all_steps().filter(|(_, step)| step.signal.is_some()) {
            if rng.random_bool(0.6) {
                let action = RunAction::Reject { step: step.clone(), workflow: workflow.cloned() };
                script.actions.push(TimedAction { after: Millis(rng.random_range(0..ACTIONS_WITHIN_MS / 2)), action });
            }
        }
    }
}

fn add_actions(script: &mut Script, rng: &mut SmallRng) {
    let mut updated = script.definition.clone();
    let first = updated.steps[0].0.clone();
    updated.steps.push(("added".into(), Step::target(queue()).needs([first])));
    let update = RunAction::Update(Box::new(updated));
    for (share, action) in
        [(0.2, RunAction::Pause), (0.15, RunAction::Cancel), (0.05, RunAction::ForceCancel), (0.2, update)]
    {
        if rng.random_bool(share) {
            let after = Millis(rng.random_range(0..ACTIONS_WITHIN_MS));
            if action == RunAction::Pause {
                let after = Millis(after.0 + rng.random_range(0..ACTIONS_WITHIN_MS));
                script.actions.push(TimedAction { after, action: RunAction::Resume });
            }
            script.actions.push(TimedAction { after, action });
        }
    }
    script.actions.sort_by_key(|timed| timed.after);
    script.retry = rng.random_bool(0.5).then(|| {
        let step = script.definition.steps.choose(rng).filter(|_| rng.random_bool(0.4));
        let from = step.map_or(RetryFrom::Failed, |(name, _)| RetryFrom::Steps(vec![name.clone()]));
        let version = if rng.random_bool(0.5) { RetryVersion::Latest } else { RetryVersion::Same };
        RetryRequest { from: Some(from), version: Some(version), ..RetryRequest::default() }
    });
}

fn queue() -> Target {
    Target::Queue(QueueTarget::new("steps"))
}

/// Generates one workflow. Every payload has a number `n` and a `list` of numbers, and so has the output of most steps.
struct Generator<'r> {
    rng: &'r mut SmallRng,
    /// The workflow that `task` steps trigger.
    child: Option<String>,
    /// Whether a client sends signals to the workflow's runs.
    is_root: bool,
    script: Script,
}

impl<'r> Generator<'r> {
    fn new(rng: &'r mut SmallRng, child: Option<String>, is_root: bool) -> Self {
        Self { rng, child, is_root, script: Script::default() }
    }

    fn script(mut self, max_steps: usize) -> Script {
        let mut workflow = Workflow::default();
        let mut steps = Vec::new();
        let mut finally = Vec::new();
        for number in 0..self.rng.random_range(1..=max_steps) {
            let name = format!("s{number}");
            let mut step = self.step(&name, &steps, &[]);
            if self.rng.random_bool(0.3) {
                self.maybe_fail(label(&name, None, true));
                let undo = Step::target(self.target());
                let with = json!({"n": format!("steps.{name}.output")});
                step = step.undo(if self.rng.random_bool(0.5) { undo.with(with) } else { undo });
            }
            workflow.steps.push((name.clone(), step));
            steps.push(name);
        }
        while finally.len() < 2 && self.rng.random_bool(0.3) {
            let name = format!("f{}", finally.len());
            workflow.finally.push((name.clone(), self.step(&name, &finally, &steps)));
            finally.push(name);
        }
        workflow.parallel = self.rng.random_bool(0.3).then(|| self.rng.random_range(1..=3));
        workflow.fail_fast = self.rng.random_bool(0.3);
        workflow.output = self.rng.random_bool(0.5).then(|| Json::from_value(&json!({"n": self.number(&steps)})));
        workflow.defaults.retry = Some(Retry { max_attempts: 2, initial: Millis(100), ..Retry::default() });
        Script { definition: workflow, step_time: Millis(self.rng.random_range(0..300)), ..self.script }
    }

    /// Lets some steps of the finished script repeat or tolerate a failed item, and may add a race.
    fn extend(mut self) -> Script {
        let mut workflow = std::mem::take(&mut self.script.definition);
        for (name, step) in workflow.steps.iter_mut().filter(|(_, step)| step.target.is_some()) {
            match &mut step.for_each {
                Some(for_each) if self.rng.random_bool(0.5) => {
                    for_each.max_failures = 1;
                    let failing = (0..3).filter(|_| self.rng.random_bool(0.4));
                    self.script.fail.extend(failing.map(|item| label(name, Some(item), false)));
                }
                None if step.undo.is_none() && self.rng.random_bool(0.15) => {
                    step.repeat = Some(Repeat::new("output.n > 0", Millis(100), self.rng.random_range(1..=3)));
                }
                _ => {}
            }
        }
        if self.rng.random_bool(0.3) {
            let first = workflow.steps[0].0.clone();
            for name in RACERS {
                let step = self.racer(name, &first);
                workflow.steps.push((name.to_owned(), step));
            }
            let mut step = Step::target(self.target()).needs(RACERS);
            step.join = Join::First;
            workflow.steps.push(("won".to_owned(), step));
        }
        Script { definition: workflow, ..self.script }
    }

    /// Generates a need of a step with `join: first`, which may itself need the step `earlier`.
    fn racer(&mut self, name: &str, earlier: &str) -> Step {
        let mut step = if self.rng.random_bool(0.3) {
            Step::sleep(Millis(self.rng.random_range(1..800)))
        } else {
            self.script.fail.extend(self.rng.random_bool(0.4).then(|| name.to_owned()));
            Step::target(self.target())
        };
        step.needs.extend(self.rng.random_bool(0.3).then(|| earlier.to_owned()));
        step
    }

    /// Generates a step that may need the steps of `earlier`. It may also read those of `ended`.
    fn step(&mut self, name: &str, earlier: &[String], ended: &[String]) -> Step {
        let mut step = self.action(name);
        let share = 1.5 / earlier.len().max(2) as f64;
        step.needs = earlier.iter().filter(|_| self.rng.random_bool(share)).cloned().collect();
        step.join = match self.rng.random_range(0..6) {
            0 => Join::Strict,
            1 => Join::Always,
            2 if !step.needs.is_empty() => Join::Count(self.rng.random_range(1..=step.needs.len() as u32)),
            _ => Join::All,
        };
        let needs = if matches!(step.join, Join::Count(_)) { &[] } else { step.needs.as_slice() };
        let readable = [needs, ended].concat();
        step.condition = self.rng.random_bool(0.25).then(|| self.condition(&readable));
        step.optional = self.rng.random_bool(0.2);
        step.priority = self.rng.random_bool(0.2).then(|| self.rng.random_range(-1..=1));
        if step.signal.is_none() && self.rng.random_bool(0.25) {
            step = step.for_each("payload.list", self.rng.random_bool(0.5).then(|| self.rng.random_range(1..=2)));
        }
        if step.target.is_some() {
            let item = step.for_each.as_ref().map(|_| self.rng.random_range(0..2));
            self.maybe_fail(label(name, item, false));
        }
        if (step.target.is_some() || step.task.is_some()) && self.rng.random_bool(0.6) {
            let number = if step.for_each.is_some() { "item".to_owned() } else { self.number(&readable) };
            // A short list keeps the number of runs below a child workflow small.
            step = step.with(json!({"n": number, "list": ["payload.n", 2]}));
        }
        step
    }

    /// Generates what a step does.
    fn action(&mut self, name: &str) -> Step {
        let wait = Millis(self.rng.random_range(1..800));
        match (self.rng.random_range(0..10), &self.child) {
            (0, _) => Step::sleep(wait),
            (1, _) => {
                let mut signal = Signal::default();
                signal.fail_unless = self.rng.random_bool(0.5).then(|| "output.n > 0".to_owned());
                let mut step = Step::signal(signal);
                let is_sent = self.is_root && self.rng.random_bool(0.8);
                step.timeout = (!is_sent || self.rng.random_bool(0.3)).then_some(wait);
                if is_sent {
                    let output = Some(Json::from_value(&json!({"n": self.rng.random_range(0..4)})));
                    let after = Millis(self.rng.random_range(0..ACTIONS_WITHIN_MS));
                    let action = RunAction::Signal { step: name.to_owned(), output };
                    self.script.actions.push(TimedAction { after, action });
                }
                step
            }
            (2 | 3, Some(child)) => {
                let mut step = Step::task(child);
                step.timeout = self.rng.random_bool(0.15).then_some(wait);
                step
            }
            _ => {
                let mut step = Step::target(self.target());
                step.retry = self.rng.random_bool(0.2).then(|| Retry { max_attempts: 1, ..Retry::default() });
                step
            }
        }
    }

    fn target(&mut self) -> Target {
        if self.rng.random_bool(0.25) { Target::Http(HttpTarget::new("http://receiver/step")) } else { queue() }
    }

    fn maybe_fail(&mut self, label: String) {
        match self.rng.random_range(0..8) {
            0 => self.script.fail.push(label),
            1 => self.script.fail_once.push(label),
            _ => {}
        }
    }

    /// Returns an expression for a number. It fails if it reads a step that has no such output.
    fn number(&mut self, readable: &[String]) -> String {
        let step = readable.choose(self.rng).filter(|_| self.rng.random_bool(0.4));
        step.map_or_else(|| "payload.n".to_owned(), |step| format!("steps.{step}.output.n"))
    }

    fn condition(&mut self, readable: &[String]) -> String {
        match readable.choose(self.rng).filter(|_| self.rng.random_bool(0.3)) {
            Some(step) => format!("steps.{step}.state == 'succeeded'"),
            None => {
                let operator = ["<", ">", "==", "!="][self.rng.random_range(0..4)];
                format!("{} {operator} {}", self.number(readable), self.rng.random_range(1..3))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::Timestamp;
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn generated_workflows_are_valid() {
        for seed in 0..500 {
            for (name, script) in workflow_scripts("w", &mut SmallRng::seed_from_u64(seed)) {
                let spec = script.spec(&script.definition);
                let checked = campanile_server::check_definition(&name, &spec, Timestamp::from_millis(0));
                assert!(checked.is_ok(), "{checked:?} for {script:?}");
            }
        }
    }
}
