//! Points a scenario's definitions at the stand-ins, and decides what those answer.

use std::collections::{BTreeMap, BTreeSet};

use campanile_client::NamedTask;
use campanile_definitions::checks::TriggerGraph;
use campanile_definitions::{Kind, Resource};
use campanile_model::api::StepView;
use campanile_model::{
    BrokerKind, BrokerSpec, CloudEvent, HttpTarget, Join, Json, Labels, Overlap, QueueSettings, QueueTarget, Step,
    StepState, Target, TaskSpec,
};

use super::{NAMESPACE, commands, guess};
use crate::scenario::definitions::Definitions;
use crate::scenario::jobs::{Job, Samples, step_label, steps_of};
use crate::scenario::labels::{known_labels, runs_on_a_node, selectors};

/// The host of every broker, the source of events, and the queue of the tasks that are not defined.
pub const STAND_IN: &str = "stand-in";
/// The path at which the stand-in for webhooks issues OAuth2 tokens.
pub const TOKEN_PATH: &str = "/stand-in/token";

/// What a step without a run waits for.
pub enum Answer {
    Signal,
    /// An event of this type.
    Event(String),
    Time,
}

#[derive(Default)]
pub struct Setup {
    /// The definitions to create, with all that they refer to.
    pub definitions: Definitions,
    pub secrets: BTreeSet<String>,
    /// The queues that a worker with these labels serves.
    pub workers: BTreeMap<Labels, BTreeSet<String>>,
    /// The outputs of tasks and steps, and what the steps wait for, by their labels.
    pub outputs: BTreeMap<String, Json>,
    pub answers: BTreeMap<String, Answer>,
    /// The payloads of jobs, by task.
    pub payloads: BTreeMap<String, Json>,
    /// The data of the events that trigger a task.
    event_data: BTreeMap<String, Json>,
}

impl Setup {
    /// Webhooks go to `receiver` (`host:port`).
    pub fn new(own: &Definitions, samples: &Samples, nodes: u32, receiver: &str) -> Self {
        let mut setup = Self { definitions: own.clone(), ..Self::default() };
        own.tasks.keys().for_each(|name| setup.add_samples(own, samples, name));
        // A task that is named and not defined is taken to exist in the cluster.
        for name in own.triggered().into_iter().filter(|name| !own.tasks.contains_key(*name)) {
            setup.definitions.tasks.insert(name.to_owned(), TaskSpec::plain(Vec::new(), stand_in_queue()));
        }
        setup.redirect_resources(receiver);
        let mut tasks = std::mem::take(&mut setup.definitions.tasks);
        tasks.iter_mut().for_each(|(name, spec)| setup.redirect_task(name, spec, nodes, receiver));
        setup.definitions.tasks = tasks;
        setup
    }

    fn add_samples(&mut self, own: &Definitions, samples: &Samples, name: &String) {
        let spec = &own.tasks[name];
        let sample = samples.0.get(name).cloned().unwrap_or_default();
        let guessed = || sample.event.clone().or_else(|| guess::payload(own, name));
        let payload = sample.payload.or_else(|| spec.payload.is_none().then(guessed)?);
        self.payloads.extend(payload.map(|payload| (name.clone(), payload)));
        self.event_data.insert(name.clone(), sample.event.unwrap_or_else(|| guess::event_data(own, name)));
        if has_output(&spec.target) {
            self.outputs.insert(name.clone(), sample.output.unwrap_or_else(|| guess::output(own, name)));
        }
        for (step_name, step) in steps_of(spec) {
            let child = step.task.as_ref();
            let target = step.target.as_ref().or_else(|| Some(&own.tasks.get(child?)?.target));
            let given = sample.steps.get(step_name).or_else(|| samples.0.get(child?)?.output.as_ref());
            if target.is_none_or(has_output) {
                let output = given.cloned().unwrap_or_else(|| guess::step_output(own, name, step_name));
                self.outputs.insert(step_label(name, step_name), output);
            }
        }
    }

    fn redirect_resources(&mut self, receiver: &str) {
        let mut brokers = Vec::new();
        for resource in self.definitions.resources.values_mut() {
            match resource {
                Resource::Broker(broker) => **broker = stand_in_broker(broker.kind),
                Resource::Source(source) => brokers.push(source.broker.clone()),
                Resource::Hook(hook) => _ = self.secrets.insert(hook.secret.clone()),
                Resource::Alert(alert) => {
                    let Some(notify) = &mut alert.notify else { continue };
                    notify.url = format!("http://{receiver}/");
                    notify.headers = BTreeMap::new();
                    notify.mail = None;
                    notify.body = None;
                    notify.other_urls = Vec::new();
                }
            }
        }
        brokers.iter().for_each(|name| self.add_broker(name));
    }

    /// Adds a broker unless it is defined. AMQP takes every topic.
    fn add_broker(&mut self, name: &str) {
        let broker = || Resource::Broker(Box::new(stand_in_broker(BrokerKind::Amqp)));
        self.definitions.resources.entry((Kind::Broker, name.to_owned())).or_insert_with(broker);
    }

    fn redirect_task(&mut self, name: &str, spec: &mut TaskSpec, nodes: u32, receiver: &str) {
        if let Some(broadcast) = spec.broadcast.as_mut().filter(|_| runs_on_a_node(&spec.target)) {
            broadcast.labels = known_labels(&broadcast.labels, nodes);
        }
        spec.callback.iter_mut().for_each(|http| redirect_webhook(http, receiver));
        let broadcast_labels = spec.broadcast.as_ref().map(|broadcast| broadcast.labels.clone()).unwrap_or_default();
        for (_, target) in spec.targets_mut() {
            match target {
                Target::Http(http) => redirect_webhook(http, receiver),
                Target::Publish(publish) => self.add_broker(&publish.broker),
                Target::Queue(_) | Target::Workflow(_) => {}
                Target::Exec(_) | Target::Handler(_) | Target::Plugin(_) | Target::Backup(_) => {
                    *target = Target::Exec(commands::command_for(target, nodes));
                }
            }
            if let Target::Queue(queue) = target {
                let labels = queue.labels.clone().into_iter().chain(broadcast_labels.clone()).collect();
                self.workers.entry(labels).or_default().insert(queue.name.clone());
                self.definitions.queues.entry(queue.name.clone()).or_default();
            }
        }
        self.secrets.extend(spec.named_secrets().into_iter().map(str::to_owned));
        let Target::Workflow(workflow) = &mut spec.target else { return };
        for (step_name, step) in workflow.steps.iter_mut().chain(workflow.finally.iter_mut()) {
            let label = step_label(name, step_name);
            self.answers.extend(take_any_answer(step, &label).map(|answer| (label, answer)));
        }
    }

    /// Returns the tasks, each after those that it triggers.
    pub fn tasks_in_order(&self) -> Vec<(&String, NamedTask)> {
        let tasks = &self.definitions.tasks;
        let graph = TriggerGraph::new(&self.definitions.tasks);
        let mut all: Vec<_> =
            tasks.iter().map(|(name, spec)| (name, self.definitions.named_task(name, spec.clone()))).collect();
        all.sort_by_cached_key(|(name, _)| graph.rank(name));
        all
    }

    /// Returns an event that a task's trigger selects, if its filter accepts the sample.
    pub fn trigger_event(&self, task: &str, trigger: usize, id: String) -> CloudEvent {
        let filter = &self.definitions.tasks[task].triggers[trigger].event;
        let mut event = event(&filter.kind, id, self.event_data.get(task).cloned());
        event.source = filter.source.clone().unwrap_or(event.source);
        event.attributes.insert("subject".into(), guess::event_subject(&self.definitions, task));
        event
    }

    /// Describes the failures among a workflow run's steps that its state hides. `job` may have made some fail.
    pub fn hidden_errors(&self, task: &str, views: &[StepView], job: &Job) -> Vec<String> {
        let is_planted = |name: &str, step: &Step| {
            let children = self.definitions.with_triggered(step.task.as_deref());
            let is_in = |label: &String, child: &str| label == child || label.starts_with(&step_label(child, ""));
            let mut labels = job.fail.iter().chain(&job.withhold);
            labels.any(|label| *label == step_label(task, name) || children.iter().any(|child| is_in(label, child)))
        };
        let mut errors = Vec::new();
        for (name, step) in self.definitions.tasks.get(task).into_iter().flat_map(steps_of) {
            let Some(view) = views.iter().find(|view| view.step == *name) else { continue };
            // Under any other join, a failure may only mean that the steps before it have failed.
            let may_hide = step.join == Join::Always || view.optional && matches!(step.join, Join::All | Join::Strict);
            let has_bad_expression = may_hide && view.run.is_none() && view.items.is_none();
            let is_hidden = (view.finally || has_bad_expression) && !is_planted(name, step);
            for (what, view) in [("step", is_hidden.then_some(view)), ("the undo of", view.undo.as_deref())] {
                let why = view.filter(|view| view.state == StepState::Failed).and_then(|view| view.why.as_ref());
                errors.extend(why.map(|why| format!("{what} {name}: {why}")));
            }
        }
        errors
    }

    /// Returns whether a task, or one that it triggers, has a wait, a limit or a choice of nodes that can hold a run
    /// for long.
    pub fn may_wait(&self, task: &str) -> bool {
        let is_limited = |target: &Target| {
            let queue = target.queue().and_then(|queue| self.definitions.queues.get(&queue));
            queue.is_some_and(|QueueSettings { paused, rate, concurrency, .. }| {
                *paused || rate.is_some() || concurrency.is_some()
            })
        };
        let holds = |step: &Step| {
            let has_limit = step.concurrency.is_some() || step.rate_limit.is_some();
            has_limit || step.repeat.is_some() || step.sleep.is_some() || step.sleep_until.is_some()
        };
        self.definitions.with_triggered([task]).into_iter().map(|name| &self.definitions.tasks[name]).any(|spec| {
            let defaults = spec.target.workflow().map(|workflow| &workflow.defaults);
            spec.concurrency.is_some()
                || spec.rate_limit.is_some()
                || spec.breaker.is_some()
                || spec.overlap == Overlap::BufferAll
                || spec.targets().any(is_limited)
                || selectors(spec).any(|labels| !labels.is_empty())
                || steps_of(spec).any(|(_, step)| holds(step))
                || defaults.is_some_and(|defaults| defaults.concurrency.is_some() || defaults.rate_limit.is_some())
        })
    }
}

/// Returns an event of a type, or of one that a pattern such as `shop.*` selects.
pub fn event(kind: &str, id: String, data: Option<Json>) -> CloudEvent {
    let mut event = CloudEvent::new(kind.replace('*', "sample"), STAND_IN, id);
    event.data = data;
    event
}

/// Turns off a step's `not_by_starter`, and makes it match events by their subject, which is the step's label.
fn take_any_answer(step: &mut Step, label: &str) -> Option<Answer> {
    if let Some(signal) = &mut step.signal {
        signal.not_by_starter = false;
        return Some(Answer::Signal);
    }
    if let Some(wait) = &mut step.event {
        // The key is still evaluated, so that a mistake in it shows.
        wait.key = wait.key.as_ref().map(|key| format!("[{key}\n, {label:?}][1]"));
        wait.matcher = wait.key.as_ref().map(|_| "event.subject".to_owned());
        return Some(Answer::Event(wait.kind.clone()));
    }
    (step.sleep.is_some() || step.sleep_until.is_some()).then_some(Answer::Time)
}

fn has_output(target: &Target) -> bool {
    match target {
        Target::Http(http) => http.capture,
        Target::Exec(exec) => exec.capture,
        Target::Queue(_) | Target::Handler(_) | Target::Plugin(_) | Target::Backup(_) => true,
        Target::Workflow(_) | Target::Publish(_) => false,
    }
}

fn stand_in_queue() -> Target {
    Target::Queue(QueueTarget::new(STAND_IN))
}

fn stand_in_broker(kind: BrokerKind) -> BrokerSpec {
    let mut broker = BrokerSpec::new(kind, format!("{}://{STAND_IN}", kind.as_str()));
    broker.namespaces = vec![NAMESPACE.to_owned()];
    broker
}

/// Replaces the scheme and the host. The path and the query stay, because they may have placeholders.
fn redirect_webhook(http: &mut HttpTarget, receiver: &str) {
    let after_scheme = http.url.split_once("://").map_or("", |(_, rest)| rest);
    let rest = after_scheme.find(['/', '?']).map_or("", |at| &after_scheme[at..]);
    http.url = format!("http://{receiver}/{}", rest.strip_prefix('/').unwrap_or(rest));
    http.oauth2.iter_mut().for_each(|oauth2| oauth2.token_url = format!("http://{receiver}{TOKEN_PATH}"));
}
