//! Translates Kubernetes CronJobs into tasks.
//!
//! Each field that is translated is taken out of the manifest. Whatever remains is reported, so that no setting is lost
//! silently.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::{Code, Dst, Millis, QueueTarget, Target, TaskSpec, Timestamp, limits};
use campanile_timer::zone_in;
use clap::Args;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::super::failure::Failure;
use super::super::output::Output;
use super::super::words::{DST, words};
use super::destination::Destination;
use super::files::Translation;
use super::programs;
use campanile_definitions::documents::{self, Document};

#[derive(Debug, Args)]
pub struct CronJobs {
    /// YAML or JSON files with CronJobs or lists of them, or - for standard input
    #[arg(value_name = "FILE", required = true)]
    files: Vec<String>,
    /// Time zone of the CronJobs without a timeZone; Kubernetes uses its controller's zone [default: UTC, with a
    /// warning]
    #[arg(long, value_name = "ZONE")]
    tz: Option<String>,
    /// How to treat a time that a clock change skips or repeats
    #[arg(long, value_name = "POLICY", default_value = "vixie", value_parser = words::<Dst>(DST))]
    dst: Dst,
    /// Send each run to this queue, with the Job's spec as its payload, instead of running the container's command on a
    /// node. With --programs, an agent of this queue runs that command
    #[arg(long, value_name = "NAME")]
    queue: Option<String>,
    #[command(flatten)]
    destination: Destination,
}

/// The queue for a Job that is not a single command.
const DEFAULT_QUEUE: &str = "kubernetes";
const DEFAULT_BACKOFF_LIMIT: u32 = 6;

// JSON pointers into a manifest.
const SPEC: &str = "/spec";
const JOB_TEMPLATE: &str = "/spec/jobTemplate";
const JOB: &str = "/spec/jobTemplate/spec";
const POD_TEMPLATE: &str = "/spec/jobTemplate/spec/template";
const POD: &str = "/spec/jobTemplate/spec/template/spec";
const CONTAINER: &str = "/spec/jobTemplate/spec/template/spec/containers/0";

/// Fields that are not reported: those that only lead to other fields, and those that mean nothing without a container.
const UNREPORTED: &str = "jobTemplate spec template containers name restartPolicy imagePullPolicy \
                          terminationMessagePath terminationMessagePolicy";
/// Fields that are not reported with these values, which Kubernetes fills in.
const DEFAULTS: [(&str, &str); 6] = [
    ("dnsPolicy", "\"ClusterFirst\""),
    ("schedulerName", "\"default-scheduler\""),
    ("terminationGracePeriodSeconds", "30"),
    ("completionMode", "\"NonIndexed\""),
    ("completions", "1"),
    ("parallelism", "1"),
];

impl CronJobs {
    pub fn run(self, output: &mut Output) -> Result<(), Failure> {
        self.tz.as_deref().map(campanile_timer::zone::find).transpose()?;
        self.queue.iter().try_for_each(|queue| campanile_server::check_queue(queue, &Default::default()))?;
        let manifests = self.read(output)?;
        let old_programs = self.destination.read_programs()?.programs;
        let mut by_name: BTreeMap<String, usize> = BTreeMap::new();
        for manifest in &manifests {
            *by_name.entry(manifest.metadata("name").to_owned()).or_default() += 1;
        }
        let mut translation = Translation::default();
        let mut names = BTreeSet::new();
        for mut manifest in manifests {
            let namespace = manifest.metadata("namespace");
            let name = manifest.metadata("name");
            let is_shared = by_name[name] > 1 && !namespace.is_empty();
            let name = if is_shared { format!("{namespace}/{name}") } else { name.to_owned() };
            match self.translate(&name, &mut manifest) {
                Ok(_) if !names.insert(name.clone()) => {
                    translation.leave_out(manifest.source, format!("{name:?}: an earlier CronJob has the same name"));
                }
                Ok((mut spec, is_paused)) => {
                    if let (Target::Exec(exec), Some(queue)) = (&spec.target, &self.queue) {
                        let program = programs::updated(old_programs.get(&name), exec, &manifest.inherited);
                        translation.programs.insert(name.clone(), program);
                        spec.target = Target::Queue(QueueTarget::new(queue));
                    }
                    translation.add(manifest.source, name, &spec, is_paused, manifest.warnings);
                }
                Err(why) => translation.leave_out(manifest.source, format!("{name:?}: {why}")),
            }
        }
        self.destination.write(translation, self.queue.as_deref(), output)
    }

    /// Reads the CronJobs of all files, and warns of other objects.
    fn read(&self, output: &mut Output) -> Result<Vec<Manifest>, Failure> {
        let mut manifests = Vec::new();
        for file in &self.files {
            for document in documents::read_manifests(file)? {
                let fields = document.json().fields().unwrap_or_default();
                let root = fields.get("items").copied().unwrap_or(document.json());
                for item in root.items().unwrap_or_else(|| vec![document.json()]) {
                    let manifest = Manifest::new(&document.part(item));
                    // The items of a `CronJobList` have no kind.
                    match manifest.value["kind"].as_str() {
                        Some("CronJob") => manifests.push(manifest),
                        None if manifest.value.pointer(JOB_TEMPLATE).is_some() => manifests.push(manifest),
                        kind => {
                            let source = &manifest.source;
                            let kind = kind.unwrap_or("a document without a kind");
                            output.note(&format!("warning: {source}: {kind} is not a CronJob, and is left out"));
                        }
                    }
                }
            }
        }
        if manifests.is_empty() {
            return Err(Failure::failed(format!("there is no CronJob in {}", self.files.join(", "))));
        }
        Ok(manifests)
    }

    /// Returns the task, and whether it is paused.
    fn translate(&self, name: &str, manifest: &mut Manifest) -> Result<(TaskSpec, bool), String> {
        if name.is_empty() {
            return Err("metadata.name is missing".into());
        }
        let namespace = manifest.metadata("namespace").to_owned();
        if !matches!(namespace.as_str(), "" | "default") {
            manifest
                .warnings
                .push(format!("the namespace {namespace} is not kept: choose one with `apply --namespace`"));
        }
        let mut task = json!({"schedules": [self.schedule(manifest)?]});
        task["labels"] = json!(manifest.take::<BTreeMap<String, String>>("/metadata", "labels")?.unwrap_or_default());
        task["overlap"] = match manifest.take::<String>(SPEC, "concurrencyPolicy")?.as_deref() {
            None | Some("Allow") => "allow".into(),
            // Kubernetes starts the latest missed Job when the running one ends.
            Some("Forbid") => "buffer_one".into(),
            Some("Replace") => "cancel_other".into(),
            Some(other) => return Err(format!("concurrencyPolicy {other:?} is not Allow, Forbid or Replace")),
        };
        let is_paused = manifest.take::<bool>(SPEC, "suspend")?.unwrap_or(false);
        if let Some(window) = manifest.take_seconds(SPEC, "startingDeadlineSeconds")? {
            task["catch_up"] = json!({"window": window});
            task["start_by"] = json!(window.clamp(Millis::from_secs(1), Millis::from_days(365)));
        }
        let retries = manifest.take::<u32>(JOB, "backoffLimit")?.unwrap_or(DEFAULT_BACKOFF_LIMIT);
        let attempts = retries.saturating_add(1).min(limits::MAX_ATTEMPTS);
        if attempts <= retries {
            manifest.warnings.push(format!("backoffLimit is lowered to the limit of {attempts} attempts"));
        }
        task["retry"] = json!({"max_attempts": attempts, "initial": "10s", "max": "6m"});
        let deadline = manifest.take_seconds(JOB, "activeDeadlineSeconds")?;
        task["deadline"] = json!(deadline);
        // The default timeout of one day must not end an attempt before a longer deadline.
        let long_deadline = deadline.filter(|deadline| *deadline > Millis::from_days(1));
        if let Some(timeout) = manifest.take_seconds(POD, "activeDeadlineSeconds")?.or(long_deadline) {
            task["timeout"] = json!(timeout);
        }
        self.set_target(manifest, &mut task)?;
        manifest.report_rest();
        let now = Timestamp::from_jiff(jiff::Timestamp::now());
        let read = |task: &Value| {
            campanile_server::read_definition(task.to_string().as_bytes(), now)
                .and_then(|spec| campanile_server::check_definition(name, &spec, now).map(|()| spec))
        };
        let mut spec = read(&task);
        // A day such as 31 February is the usual way to make a CronJob that is only run by hand.
        if spec.as_ref().is_err_and(|rejection| rejection.code == Code::NeverOccurs) {
            manifest
                .warnings
                .push("the schedule never occurs, so the task has none: run it with `task trigger`".into());
            task["schedules"] = json!([]);
            spec = read(&task);
        }
        Ok((spec.map_err(|rejection| Failure::from(rejection).summary())?, is_paused))
    }

    fn schedule(&self, manifest: &mut Manifest) -> Result<Value, String> {
        let text = manifest.take::<String>(SPEC, "schedule")?.ok_or("spec.schedule is missing")?;
        let own_zone = manifest.take::<String>(SPEC, "timeZone")?;
        let prefix = zone_in(&text);
        let mut fields: Vec<String> =
            text.split_whitespace().skip(usize::from(prefix.is_some())).map(Into::into).collect();
        match &fields[..] {
            [every, period] if every == "@every" => return Ok(json!({"every": period})),
            [_] | [_, _, _, _, _] => {}
            _ => return Err(format!("the schedule {text:?} does not have five fields")),
        }
        // Kubernetes reads `?` as `*` in every field, and counts a day field with a step as restricted.
        for (index, field) in fields.iter_mut().enumerate() {
            let starred = field.replace('?', "*");
            *field = match (index, starred.strip_prefix("*/")) {
                (2 | 4, Some("1")) => "*".to_owned(),
                (2, Some(step)) => format!("1-31/{step}"),
                (4, Some(step)) => format!("0-6/{step}"),
                _ => starred,
            };
        }
        let zone = prefix.or(own_zone.as_deref()).or(self.tz.as_deref());
        if zone.is_none() {
            manifest
                .warnings
                .push("there is no timeZone, so the schedule is in UTC: set another zone with --tz".into());
        }
        Ok(json!({"cron": fields.join(" "), "time_zone": zone.unwrap_or("UTC"), "dst": self.dst}))
    }

    fn set_target(&self, manifest: &mut Manifest, task: &mut Value) -> Result<(), String> {
        let pod = manifest.value.pointer(POD).unwrap_or(&Value::Null);
        let count = |list: &Value| list.as_array().map_or(0, Vec::len);
        let obstacle = match count(&pod["containers"]) {
            0 => return Err("spec.jobTemplate.spec.template.spec.containers is missing".into()),
            1 if count(&pod["initContainers"]) > 0 => Some("the pod has initContainers"),
            1 if is_blank(&pod["containers"][0]["command"]) => Some("only the image knows the container's command"),
            1 => None,
            _ => Some("the pod has several containers"),
        };
        let queue = self.queue.as_deref().unwrap_or(DEFAULT_QUEUE);
        let is_for_agent = self.destination.programs.is_some();
        if self.queue.is_none() || is_for_agent {
            let Some(obstacle) = obstacle else {
                task["target"] = json!({"exec": manifest.take_command(is_for_agent)?});
                return Ok(());
            };
            manifest.warnings.push(format!(
                "{obstacle}, so the runs go to the queue {queue} with the Job's spec as their payload: start \
                 a worker for it, or change the target"
            ));
        }
        task["target"] = json!({"queue": {"name": queue}});
        let mut job = manifest.take::<Value>(JOB_TEMPLATE, "spec")?.unwrap_or_default();
        // The task retries, so the Job must not.
        job["backoffLimit"] = 0.into();
        task["payload"] = job;
        Ok(())
    }
}

/// The fields of a CronJob that are not translated yet.
struct Manifest {
    /// Its position in its file.
    source: String,
    value: Value,
    warnings: Vec<String>,
    /// The variables whose values the manifest lacks. An agent passes on its own.
    inherited: Vec<String>,
}

impl Manifest {
    fn new(document: &Document) -> Self {
        let value = document.json().read::<Value>().unwrap_or_default();
        Self { source: document.position("kind"), value, warnings: Vec::new(), inherited: Vec::new() }
    }

    fn metadata(&self, field: &str) -> &str {
        self.value["metadata"][field].as_str().unwrap_or_default()
    }

    fn take<T: DeserializeOwned>(&mut self, parent: &str, field: &str) -> Result<Option<T>, String> {
        let fields = self.value.pointer_mut(parent).and_then(Value::as_object_mut);
        let value = fields.and_then(|fields| fields.shift_remove(field)).unwrap_or_default();
        serde_json::from_value(value).map_err(|error| format!("{field}: {error}"))
    }

    fn take_seconds(&mut self, parent: &str, field: &str) -> Result<Option<Millis>, String> {
        Ok(self.take::<u32>(parent, field)?.map(|seconds| Millis::from_secs(u64::from(seconds))))
    }

    /// Returns the container's command as an `exec` target.
    fn take_command(&mut self, is_for_agent: bool) -> Result<Value, String> {
        let image = self.take::<String>(CONTAINER, "image")?.unwrap_or_default();
        let place = if is_for_agent { "an agent" } else { "a node" };
        self.warnings.push(format!("the image {image} is not used: the command runs on {place}, without a container"));
        let mut env = BTreeMap::new();
        let mut literal = BTreeMap::new();
        let mut unknown = Vec::new();
        for variable in self.take::<Vec<Value>>(CONTAINER, "env")?.unwrap_or_default() {
            let name = variable["name"].as_str().ok_or("env: a variable has no name")?.to_owned();
            let reference = &variable["valueFrom"]["secretKeyRef"];
            if is_for_agent && !reference.is_null() {
                self.warnings.push(format!("{name} is a secret: set it in the agent's environment"));
                unknown.push(name);
            } else if let (Some(secret), Some(key)) = (reference["name"].as_str(), reference["key"].as_str()) {
                // Kubernetes allows more characters in a key than a secret's name may have.
                let secret = format!("{secret}.{key}").to_ascii_lowercase().replace('_', "-");
                self.warnings.push(format!("{name} needs a secret: run `campanile secret set {secret}`"));
                env.insert(name.clone(), json!({"secret": secret}));
                unknown.push(name);
            } else if variable["valueFrom"].is_null() {
                let text = serde_json::from_value::<Option<String>>(variable["value"].clone());
                let text =
                    substitute(&text.map_err(|error| format!("env {name}: {error}"))?.unwrap_or_default(), &literal);
                env.insert(name.clone(), json!(text));
                literal.insert(name, text);
            } else {
                self.warnings.push(format!("not translated: the valueFrom of the variable {name}"));
                unknown.push(name);
            }
        }
        let mut argv = self.take::<Vec<String>>(CONTAINER, "command")?.unwrap_or_default();
        argv.extend(self.take::<Vec<String>>(CONTAINER, "args")?.unwrap_or_default());
        let mut argv: Vec<String> = argv.iter().map(|argument| substitute(argument, &literal)).collect();
        for reference in unknown.iter().map(|name| format!("$({name})")) {
            if argv.iter().chain(literal.values()).any(|text| text.contains(&reference)) {
                self.warnings.push(format!("{reference} is not replaced: read the variable in a shell instead"));
            }
        }
        self.inherited = unknown;
        if is_for_agent && self.take::<Value>(CONTAINER, "envFrom")?.is_some_and(|sources| !is_blank(&sources)) {
            let advice = "set its variables in the agent's environment, and add them to the program's `inherit`";
            self.warnings.push(format!("not translated: the container's envFrom; {advice}"));
        }
        // A target needs an absolute path. `env` searches `PATH`, as a container runtime does.
        if argv.first().is_some_and(|program| !program.starts_with('/')) {
            argv.insert(0, "/usr/bin/env".into());
        }
        let cwd = self.take::<String>(CONTAINER, "workingDir")?;
        Ok(json!({"argv": argv, "env": env, "cwd": cwd}))
    }

    fn report_rest(&mut self) {
        let owners = [
            (SPEC, "CronJob"),
            (JOB_TEMPLATE, "Job"),
            (JOB, "Job"),
            (POD_TEMPLATE, "pod"),
            (POD, "pod"),
            (CONTAINER, "container"),
        ];
        for (pointer, owner) in owners {
            let mut names = Vec::new();
            for (name, value) in self.value.pointer(pointer).and_then(Value::as_object).into_iter().flatten() {
                let text = value.to_string();
                let is_default = DEFAULTS.iter().any(|(known, default)| known == name && *default == text);
                if !is_default && !is_blank(value) && !UNREPORTED.split(' ').any(|known| known == name) {
                    names.push(name.as_str());
                }
            }
            if !names.is_empty() {
                self.warnings.push(format!("not translated: the {owner}'s {}", names.join(", ")));
            }
        }
    }
}

/// Returns whether a value is null, an empty list, or an object of such values.
fn is_blank(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_blank),
        other => other.is_null(),
    }
}

/// Replaces `$(NAME)` with a known variable's value, and `$$` with `$`, as Kubernetes does. Stops replacing once the
/// text is too long for a command.
fn substitute(text: &str, variables: &BTreeMap<String, String>) -> String {
    let mut result = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('$').filter(|_| result.len() <= limits::EXEC_BYTES) {
        let reference = after.strip_prefix('(').and_then(|inside| inside.split_once(')'));
        let known = reference.and_then(|(name, after)| Some((variables.get(name)?.as_str(), after)));
        let (replacement, after) = known.unwrap_or(("$", after.strip_prefix('$').unwrap_or(after)));
        result.extend([before, replacement]);
        rest = after;
    }
    result + rest
}
