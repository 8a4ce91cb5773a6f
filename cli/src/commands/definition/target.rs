//! Flags for a task's target: a webhook, a queue, a command, a handler or a broker. A flag that belongs to another kind of target
//! is an error, and is never ignored.

use std::mem::discriminant;

use campanile_model::{
    BackupTarget, BodyFormat, EventFormat, ExecTarget, HandlerTarget, HttpMethod, HttpTarget, OAuth2, PluginTarget,
    PublishTarget, QueueTarget, Target, TaskSpec,
};
use clap::Args;

use super::super::failure::Failure;
use super::super::words::{self, words};
use super::{ensure_unique, set, set_optional};

#[derive(Clone, Debug, Default, Args)]
pub struct TargetFlags {
    /// Send runs to this URL as webhooks
    #[arg(long, help_heading = "Target")]
    url: Option<String>,
    /// HTTP method of the webhook [default: POST]
    #[arg(long, value_parser = words::<HttpMethod>(words::METHODS), ignore_case = true, help_heading = "Webhook")]
    method: Option<HttpMethod>,
    /// HTTP header of the webhook; repeatable
    #[arg(long, value_name = "NAME: VALUE", value_parser = words::header, help_heading = "Webhook")]
    header: Vec<(String, String)>,
    /// Sign webhooks with this Standard Webhooks secret (whsec_ and base64)
    #[arg(long, value_name = "SECRET", help_heading = "Webhook")]
    signing_secret: Option<String>,
    /// How the webhook's body encodes the payload [default: json]
    #[arg(long, value_name = "FORMAT", value_parser = words::<BodyFormat>(&["json", "form", "text"]))]
    #[arg(help_heading = "Webhook")]
    body: Option<BodyFormat>,
    /// Authorize the webhook with OAuth2 client credentials, by a token from this URL
    #[arg(long, value_name = "URL", help_heading = "Webhook")]
    token_url: Option<String>,
    /// OAuth2 client id
    #[arg(long, value_name = "ID", help_heading = "Webhook")]
    client_id: Option<String>,
    /// OAuth2 client secret, or `{{ secrets.NAME }}`
    #[arg(long, value_name = "SECRET", help_heading = "Webhook")]
    client_secret: Option<String>,
    /// OAuth2 scopes, separated by spaces
    #[arg(long, value_name = "SCOPES", help_heading = "Webhook")]
    scope: Option<String>,
    /// Fill placeholders such as `{{ payload.id }}` into the URL, headers, arguments, variables or topic
    #[arg(long, help_heading = "Target")]
    templates: bool,
    /// Follow HTTP redirects
    #[arg(long, help_heading = "Webhook")]
    follow_redirects: bool,
    /// Let the webhook call denied networks; needs the permission `allow_denied_networks`
    #[arg(long, help_heading = "Webhook")]
    allow_denied_networks: bool,
    /// Store the webhook's response or the command's standard output as the run's output; for a webhook, needs the
    /// permission `capture`
    #[arg(long, help_heading = "Target")]
    capture: bool,
    /// Put runs into this queue, for workers to claim
    #[arg(long, value_name = "NAME", conflicts_with = "url", help_heading = "Target")]
    queue: Option<String>,
    /// Fairness key: the queue takes turns between runs with different keys
    #[arg(long, value_name = "KEY", help_heading = "Queue")]
    fair_key: Option<String>,
    /// Give runs only to workers or nodes with this label; repeatable
    #[arg(long, value_name = "KEY=VALUE", value_parser = words::pair, help_heading = "Target")]
    worker_label: Vec<(String, String)>,
    /// Run this program on a node; give its absolute path
    #[arg(long, value_name = "PROGRAM", conflicts_with_all = ["url", "queue"], help_heading = "Target")]
    exec: Option<String>,
    /// Argument of the command; repeatable
    #[arg(long, value_name = "ARGUMENT", allow_hyphen_values = true, help_heading = "Command")]
    arg: Vec<String>,
    /// Run this shell command on a node
    #[arg(long, value_name = "LINE", conflicts_with_all = ["url", "queue", "exec"], help_heading = "Target")]
    shell: Option<String>,
    /// Environment variable of the command; repeatable
    #[arg(long, value_name = "NAME=VALUE", value_parser = words::pair, help_heading = "Command")]
    env: Vec<(String, String)>,
    /// Working directory of the command
    #[arg(long, value_name = "DIR", help_heading = "Command")]
    cwd: Option<String>,
    /// User to run the command as
    #[arg(long, value_name = "NAME", help_heading = "Command")]
    user: Option<String>,
    /// Call this handler of a service that embeds a node
    #[arg(long, value_name = "NAME", conflicts_with_all = ["url", "queue", "exec", "shell"], help_heading = "Target")]
    handler: Option<String>,
    /// Publish runs to this broker
    #[arg(long, value_name = "NAME", requires = "topic", conflicts_with_all = ["url", "queue", "exec", "shell", "handler"])]
    #[arg(help_heading = "Target")]
    broker: Option<String>,
    /// Subject, topic or routing key to publish to
    #[arg(long, help_heading = "Target")]
    topic: Option<String>,
    /// Write a backup of the cluster to this absolute path on a node, or to s3://BUCKET/PREFIX
    #[arg(long, value_name = "LOCATION", conflicts_with_all = ["url", "queue", "exec", "shell", "handler", "broker"])]
    #[arg(help_heading = "Target")]
    backup: Option<String>,
    /// Backups to keep in that location [default: 7]
    #[arg(long, value_name = "COUNT", help_heading = "Target")]
    keep_backups: Option<u32>,
    /// Also keep all backups of at most this age
    #[arg(long, value_name = "DURATION", help_heading = "Target")]
    keep_backups_for: Option<campanile_model::Millis>,
    /// Call this plug-in, in its current version or in the given version
    #[arg(long, value_name = "NAME[@VERSION]", help_heading = "Target")]
    #[arg(conflicts_with_all = ["url", "queue", "exec", "shell", "handler", "broker", "backup"])]
    plugin: Option<String>,
    /// Send the webhook or the message as the payload alone, or as a CloudEvent [default: payload]
    #[arg(long, value_name = "FORMAT", value_parser = words::<EventFormat>(&["payload", "cloudevents"]))]
    #[arg(help_heading = "Target")]
    send_as: Option<EventFormat>,
}

impl TargetFlags {
    /// Returns the target that `--url`, `--queue`, `--exec`, `--shell`, `--handler`, `--broker`, `--backup` or
    /// `--plugin` selects, with default options.
    pub fn selected_target(&self) -> Option<Target> {
        let from_url = self.url.clone().map(http_target);
        let from_queue = || self.queue.clone().map(|name| Target::Queue(QueueTarget::new(name)));
        let program = |first: &String| ExecTarget::new([first.clone()].into_iter().chain(self.arg.clone()).collect());
        let from_exec = || self.exec.as_ref().map(program);
        let from_shell = || self.shell.as_ref().map(|line| ExecTarget { shell: true, ..program(line) });
        let from_handler = || self.handler.clone().map(|name| Target::Handler(HandlerTarget::new(name)));
        let from_broker = || self.broker.clone().map(|name| Target::Publish(PublishTarget::new(name, "")));
        let target = from_url.or_else(from_queue).or_else(from_handler).or_else(from_broker);
        let target = target.or_else(|| self.backup.clone().map(|to| Target::Backup(BackupTarget::new(to))));
        let target = target.or_else(|| self.plugin.clone().map(|name| Target::Plugin(PluginTarget::new(name))));
        target.or_else(|| from_exec().or_else(from_shell).map(Target::Exec))
    }

    pub fn apply_to(self, spec: &mut TaskSpec) -> Result<(), Failure> {
        if let Some(target) = self.selected_target() {
            switch_target_kind(spec, target);
        }
        self.check(&spec.target)?;
        if let Some(labels) = spec.target.labels_mut() {
            labels.extend(self.worker_label);
        }
        match &mut spec.target {
            Target::Http(http) => {
                set(&mut http.url, self.url);
                set(&mut http.method, self.method);
                for (name, value) in self.header {
                    http.headers.retain(|existing, _| !existing.eq_ignore_ascii_case(&name));
                    http.headers.insert(name, value);
                }
                set_optional(&mut http.signing_secret, self.signing_secret);
                http.follow_redirects |= self.follow_redirects;
                http.reach_denied |= self.allow_denied_networks;
                http.capture |= self.capture;
                set(&mut http.format, self.send_as);
                set(&mut http.body, self.body);
                http.templates |= self.templates;
                let given = [&self.token_url, &self.client_id, &self.client_secret];
                if given.into_iter().chain([&self.scope]).any(Option::is_some) {
                    if http.oauth2.is_none() && given.into_iter().any(Option::is_none) {
                        return Err(Failure::usage("OAuth2 needs --token-url, --client-id and --client-secret"));
                    }
                    let oauth2 = http.oauth2.get_or_insert_with(|| Box::new(OAuth2::new("", "", "")));
                    set(&mut oauth2.token_url, self.token_url);
                    set(&mut oauth2.client_id, self.client_id);
                    set(&mut oauth2.client_secret, self.client_secret);
                    set_optional(&mut oauth2.scope, self.scope);
                }
            }
            Target::Queue(queue) => {
                set(&mut queue.name, self.queue);
                set_optional(&mut queue.fair_key, self.fair_key);
            }
            Target::Exec(exec) => {
                let is_shell = self.shell.is_some();
                if let Some(program) = self.exec.or(self.shell) {
                    // Arguments are dropped when a program becomes a shell command, or the reverse.
                    let args: Vec<String> = exec.argv.drain(..).skip(1).filter(|_| exec.shell == is_shell).collect();
                    exec.argv = std::iter::once(program).chain(args).collect();
                    exec.shell = is_shell;
                }
                if !self.arg.is_empty() {
                    exec.argv.truncate(1);
                    exec.argv.extend(self.arg);
                }
                exec.env.extend(self.env);
                set_optional(&mut exec.cwd, self.cwd);
                set_optional(&mut exec.user, self.user);
                exec.capture |= self.capture;
                exec.templates |= self.templates;
            }
            Target::Workflow(_) => {}
            Target::Plugin(plugin) => {
                if let Some(given) = self.plugin {
                    let mut parts = given.splitn(2, '@').map(str::to_owned);
                    plugin.name = parts.next().unwrap_or_default();
                    plugin.version = parts.next();
                }
            }
            Target::Backup(backup) => {
                set(&mut backup.to, self.backup);
                set(&mut backup.keep, self.keep_backups);
                backup.keep_for = self.keep_backups_for.or(backup.keep_for);
            }
            Target::Publish(publish) => {
                set(&mut publish.broker, self.broker);
                set(&mut publish.topic, self.topic);
                set(&mut publish.format, self.send_as);
                publish.templates |= self.templates;
            }
            Target::Handler(handler) => set(&mut handler.name, self.handler),
        }
        Ok(())
    }

    /// Rejects duplicate names, and flags that belong to another kind of target.
    fn check(&self, target: &Target) -> Result<(), Failure> {
        // Header names are case-insensitive.
        ensure_unique("--header", self.header.iter().map(|(name, _)| name.to_ascii_lowercase()))?;
        ensure_unique("--worker-label", self.worker_label.iter().map(|(key, _)| key.clone()))?;
        ensure_unique("--env", self.env.iter().map(|(name, _)| name.clone()))?;
        let flags = [
            ("--method", self.method.is_some(), WEBHOOK),
            ("--header", !self.header.is_empty(), WEBHOOK),
            ("--signing-secret", self.signing_secret.is_some(), WEBHOOK),
            ("--body", self.body.is_some(), WEBHOOK),
            ("--token-url", self.token_url.is_some(), WEBHOOK),
            ("--client-id", self.client_id.is_some(), WEBHOOK),
            ("--client-secret", self.client_secret.is_some(), WEBHOOK),
            ("--scope", self.scope.is_some(), WEBHOOK),
            (
                "--templates",
                self.templates && !matches!(target, Target::Http(_) | Target::Exec(_) | Target::Publish(_)),
                "a webhook, a command or a broker",
            ),
            ("--follow-redirects", self.follow_redirects, WEBHOOK),
            ("--allow-denied-networks", self.allow_denied_networks, WEBHOOK),
            (
                "--capture",
                self.capture && !matches!(target, Target::Http(_) | Target::Exec(_)),
                "a webhook or a command",
            ),
            ("--send-as", self.send_as.is_some() && !matches!(target, Target::Publish(_)), WEBHOOK),
            ("--topic", self.topic.is_some(), BROKER),
            ("--keep-backups", self.keep_backups.is_some(), BACKUP),
            ("--keep-backups-for", self.keep_backups_for.is_some(), BACKUP),
            ("--fair-key", self.fair_key.is_some(), QUEUE),
            ("--worker-label", !self.worker_label.is_empty() && target.labels().is_none(), QUEUE),
            ("--arg", !self.arg.is_empty(), COMMAND),
            ("--env", !self.env.is_empty(), COMMAND),
            ("--cwd", self.cwd.is_some(), COMMAND),
            ("--user", self.user.is_some(), COMMAND),
        ];
        let actual_kind = match target {
            Target::Http(_) => WEBHOOK,
            Target::Queue(_) => QUEUE,
            Target::Exec(_) => COMMAND,
            Target::Handler(_) => "a handler",
            Target::Workflow(_) => "a workflow",
            Target::Publish(_) => BROKER,
            Target::Backup(_) => BACKUP,
            Target::Plugin(_) => "a plug-in",
        };
        match flags.into_iter().find(|(_, is_set, flag_kind)| *is_set && *flag_kind != actual_kind) {
            Some((flag, _, flag_kind)) => {
                Err(Failure::usage(format!("{flag} belongs to {flag_kind}, and the task's target is {actual_kind}")))
            }
            None => Ok(()),
        }
    }
}

const WEBHOOK: &str = "a webhook";
const BACKUP: &str = "a backup";
const BROKER: &str = "a broker";
const QUEUE: &str = "a queue";
const COMMAND: &str = "a command";

/// Returns a webhook target with default options.
pub fn http_target(url: String) -> Target {
    Target::Http(HttpTarget::new(url))
}

/// Replaces the target if `target` is of another kind, and otherwise does nothing. A timeout at the old kind's default
/// becomes the new kind's default.
pub fn switch_target_kind(spec: &mut TaskSpec, target: Target) {
    if discriminant(&spec.target) == discriminant(&target) {
        return;
    }
    let defaults = [TaskSpec::new, TaskSpec::plain].map(|new| new(Vec::new(), spec.target.clone()).timeout);
    if defaults.contains(&spec.timeout) {
        spec.timeout = TaskSpec::new(Vec::new(), target.clone()).timeout;
    }
    spec.target = target;
}

/// Removes a field of the target for `--remove`. Returns whether it was set.
pub fn remove(field: &str, target: &mut Target) -> bool {
    if let (Some(label), Some(labels)) = (field.strip_prefix("worker-label."), target.labels_mut()) {
        return labels.remove(label).is_some();
    }
    match target {
        Target::Http(http) => match field.strip_prefix("header.") {
            Some(name) => {
                let before = http.headers.len();
                http.headers.retain(|existing, _| !existing.eq_ignore_ascii_case(name));
                http.headers.len() < before
            }
            None if field == "capture" => std::mem::take(&mut http.capture),
            None if field == "templates" => std::mem::take(&mut http.templates),
            None if field == "oauth2" => http.oauth2.take().is_some(),
            None if field == "signing-secret" => http.signing_secret.take().is_some(),
            None if field == "allow-denied-networks" => std::mem::take(&mut http.reach_denied),
            None => field == "follow-redirects" && std::mem::take(&mut http.follow_redirects),
        },
        Target::Queue(queue) => field == "fair-key" && queue.fair_key.take().is_some(),
        Target::Exec(exec) => match field.strip_prefix("env.") {
            Some(name) => exec.env.remove(name).is_some(),
            None if field == "arg" => {
                let before = exec.argv.len();
                exec.argv.truncate(1);
                exec.argv.len() < before
            }
            None if field == "capture" => std::mem::take(&mut exec.capture),
            None if field == "templates" => std::mem::take(&mut exec.templates),
            None if field == "cwd" => exec.cwd.take().is_some(),
            None => field == "user" && exec.user.take().is_some(),
        },
        Target::Publish(publish) => field == "templates" && std::mem::take(&mut publish.templates),
        Target::Handler(_) | Target::Workflow(_) | Target::Backup(_) | Target::Plugin(_) => false,
    }
}
