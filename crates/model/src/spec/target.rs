//! Targets, which say where a task's runs go: a webhook, a queue, a command, a handler, a workflow, a broker, a
//! backup or a plug-in.

use std::collections::BTreeMap;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::secrets;
use crate::internal::codec::{decode_extended, encode_extended, extended_layout};
use crate::{Labels, Millis};

/// Where a run goes.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Target {
    Http(HttpTarget),
    Queue(QueueTarget),
    /// A program that a node runs.
    Exec(ExecTarget),
    /// A function of the service in which a node is embedded.
    Handler(HandlerTarget),
    /// A graph of steps.
    Workflow(Box<crate::Workflow>),
    /// A message to a broker.
    Publish(crate::PublishTarget),
    /// A backup of the whole cluster, which a node writes.
    Backup(BackupTarget),
    /// A WebAssembly module, which a node runs in a sandbox.
    Plugin(crate::PluginTarget),
}

impl Target {
    /// Returns the queue in which runs wait for a worker or a node to claim them. The names of the nodes' queues are
    /// not valid for user queues.
    pub fn queue(&self) -> Option<String> {
        match self {
            Self::Http(_) | Self::Workflow(_) => None,
            Self::Queue(queue) => Some(queue.name.clone()),
            Self::Exec(_) => Some(EXEC_QUEUE.to_owned()),
            Self::Publish(_) => Some(PUBLISH_QUEUE.to_owned()),
            Self::Backup(_) => Some(BACKUP_QUEUE.to_owned()),
            Self::Plugin(_) => Some(crate::PLUGIN_QUEUE.to_owned()),
            Self::Handler(handler) => Some(format!("{HANDLER_QUEUE}{}", handler.name)),
        }
    }

    /// Returns whether a webhook's response or a command's standard output becomes the run's output.
    pub fn captures(&self) -> bool {
        match self {
            Self::Http(http) => http.capture,
            Self::Exec(exec) => exec.capture,
            Self::Queue(_)
            | Self::Handler(_)
            | Self::Workflow(_)
            | Self::Publish(_)
            | Self::Backup(_)
            | Self::Plugin(_) => false,
        }
    }

    /// Returns whether the target captures its output, and has hidden values that are masked there.
    #[doc(hidden)]
    pub fn masks_output(&self) -> bool {
        let has_secret = |text: &String| super::secrets::names(text).next().is_some();
        match self {
            Self::Http(http) if http.capture => {
                http.oauth2.is_some()
                    || http.headers.keys().any(|name| super::secrets::is_secret_header(name, crate::Level::NEWEST))
                    || http.headers.values().chain([&http.url]).any(has_secret)
            }
            Self::Exec(exec) if exec.capture => {
                exec.env.iter().any(|(name, text)| super::secrets::is_secret_variable(name) || has_secret(text))
            }
            _ => false,
        }
    }

    /// Returns whether the target's placeholders are filled in for each run.
    pub fn has_templates(&self) -> bool {
        match self {
            Self::Http(http) => http.templates,
            Self::Exec(exec) => exec.templates,
            Self::Publish(publish) => publish.templates,
            Self::Queue(_) | Self::Handler(_) | Self::Workflow(_) | Self::Backup(_) | Self::Plugin(_) => false,
        }
    }

    /// Returns the workflow, if the target is one.
    pub fn workflow(&self) -> Option<&crate::Workflow> {
        if let Self::Workflow(workflow) = self { Some(workflow) } else { None }
    }

    /// Returns the labels that a worker or node needs to claim the runs.
    pub fn labels(&self) -> Option<&Labels> {
        match self {
            Self::Http(_) | Self::Workflow(_) | Self::Publish(_) => None,
            Self::Queue(queue) => Some(&queue.labels),
            Self::Exec(exec) => Some(&exec.labels),
            Self::Handler(handler) => Some(&handler.labels),
            Self::Backup(backup) => Some(&backup.labels),
            Self::Plugin(plugin) => Some(&plugin.labels),
        }
    }

    /// Like [`Target::labels`], but mutable.
    pub fn labels_mut(&mut self) -> Option<&mut Labels> {
        match self {
            Self::Http(_) | Self::Workflow(_) | Self::Publish(_) => None,
            Self::Queue(queue) => Some(&mut queue.labels),
            Self::Exec(exec) => Some(&mut exec.labels),
            Self::Handler(handler) => Some(&mut handler.labels),
            Self::Backup(backup) => Some(&mut backup.labels),
            Self::Plugin(plugin) => Some(&mut plugin.labels),
        }
    }
}

/// The queue of all commands in a namespace.
pub const EXEC_QUEUE: &str = "@exec";
/// The queue of all messages that a namespace publishes.
pub const PUBLISH_QUEUE: &str = "@publish";
/// The queue of a namespace's backups.
pub const BACKUP_QUEUE: &str = "@backup";
/// The prefix of the queue names of handlers.
pub const HANDLER_QUEUE: &str = "@handler.";
/// The pseudo-queue that holds a namespace's webhook dead letters. No run ever waits in it.
pub const HTTP_QUEUE: &str = "@http";

/// Runs wait in a queue until a worker claims them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct QueueTarget {
    pub name: String,
    /// Runs are served round-robin by this key, so that a key with many runs does not starve the others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fair_key: Option<String>,
    /// Only workers that have all of these labels get the runs.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: Labels,
}

impl QueueTarget {
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), fair_key: None, labels: Labels::new() }
    }
}

impl Encode for QueueTarget {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let Self { name, fair_key, labels } = self;
        encode_extended(encoder, &(name, fair_key), (!labels.is_empty()).then_some(labels))
    }
}

impl<Context> Decode<Context> for QueueTarget {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let ((name, fair_key), labels) = decode_extended(decoder)?;
        Ok(Self { name, fair_key, labels: labels.unwrap_or_default() })
    }
}

bincode::impl_borrow_decode!(QueueTarget);

/// A webhook.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct HttpTarget {
    /// With `templates`, its path and query may have placeholders.
    pub url: String,
    #[serde(default)]
    pub method: HttpMethod,
    /// Headers whose names indicate credentials, such as `Authorization`, are redacted like `signing_secret`. A value
    /// may also be `{"secret": "NAME"}`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty", deserialize_with = "secrets::texts")]
    pub headers: BTreeMap<String, String>,
    /// A Standard Webhooks secret (`whsec_` and base64). Reads return `whsec_***`, and writing that back keeps the
    /// current value. It may also refer to a secret: `{"secret": "NAME"}`, which reads back as `{{ secrets.NAME }}`.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "secrets::text")]
    pub signing_secret: Option<String>,
    /// Follows redirects (301, 302, 307, 308) with the same request: at most three times, never from https to http, and
    /// never into a denied network. If false, a redirect is a failure.
    #[serde(default, skip_serializing_if = "is_false")]
    pub follow_redirects: bool,
    /// Allows the webhook to reach denied networks, except the nodes' own addresses and link-local addresses. Writing
    /// such a task requires the `reach` permission. Redirects are not followed.
    #[serde(default, skip_serializing_if = "is_false", alias = "allow_denied_networks")]
    pub reach_denied: bool,
    /// Stores the response body as the run's output: as JSON if it parses, and otherwise as a string. The error of a
    /// failed attempt includes the start of the body. Writing such a task requires the `capture` permission.
    #[serde(default, skip_serializing_if = "is_false")]
    pub capture: bool,
    /// With `capture`: the output is always a string, also if it looks like a number or other JSON.
    #[serde(default, skip_serializing_if = "is_false")]
    pub capture_text: bool,
    #[serde(default, skip_serializing_if = "crate::codec::is_default")]
    pub format: EventFormat,
    #[serde(default, skip_serializing_if = "crate::codec::is_default")]
    pub body: BodyFormat,
    /// Fills placeholders such as `{{ payload.id }}` and `{{ scheduled_at }}` into the URL's path and query, and into
    /// the headers. A `GET` then has no body.
    #[serde(default, skip_serializing_if = "is_false")]
    pub templates: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oauth2: Option<Box<OAuth2>>,
}

/// How a webhook's body encodes the payload.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum BodyFormat {
    #[default]
    Json,
    /// An object becomes the fields of an HTML form. A string is sent as it is.
    Form,
    /// A string is sent as it is, and anything else as JSON text.
    Text,
}

/// Authorizes a webhook with an access token from the OAuth 2.0 client credentials grant.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = ClientCredentials))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct OAuth2 {
    pub token_url: String,
    pub client_id: String,
    /// Hidden like `signing_secret`. It may also be `{"secret": "NAME"}`.
    #[serde(deserialize_with = "secrets::required_text")]
    pub client_secret: String,
    /// Scopes, separated by spaces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<String>,
    /// Further parameters of the token request, such as `audience` or `resource`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub params: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "crate::codec::is_default")]
    pub client_auth: ClientAuth,
}

impl OAuth2 {
    pub fn new(token_url: impl Into<String>, client_id: impl Into<String>, client_secret: impl Into<String>) -> Self {
        Self {
            token_url: token_url.into(),
            client_id: client_id.into(),
            client_secret: client_secret.into(),
            scope: None,
            params: BTreeMap::new(),
            client_auth: ClientAuth::default(),
        }
    }
}

/// How a token request carries the client's id and secret.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ClientAuth {
    /// In the `Authorization` header.
    #[default]
    Basic,
    /// In the body.
    Post,
}

/// How a webhook or a published message carries a run's payload.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum EventFormat {
    /// The body is the payload.
    #[default]
    Payload,
    /// The body is a CloudEvent in the JSON format, whose data is the payload.
    Cloudevents,
}

impl HttpTarget {
    /// Creates a POST to this URL, with defaults for everything else.
    pub fn new(url: impl Into<String>) -> Self {
        Self {
            url: url.into(),
            method: HttpMethod::default(),
            headers: BTreeMap::new(),
            signing_secret: None,
            follow_redirects: false,
            reach_denied: false,
            capture: false,
            capture_text: false,
            format: EventFormat::default(),
            body: BodyFormat::default(),
            templates: false,
            oauth2: None,
        }
    }
}

extended_layout! {
    HttpTarget, [url, method, headers, signing_secret], [follow_redirects], [reach_denied], [capture], [format],
    [body, templates, oauth2, capture_text]
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "UPPERCASE")]
pub enum HttpMethod {
    #[default]
    Post,
    Get,
    Put,
    Patch,
    Delete,
}

impl HttpMethod {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Post => "POST",
            Self::Get => "GET",
            Self::Put => "PUT",
            Self::Patch => "PATCH",
            Self::Delete => "DELETE",
        }
    }
}

/// A program that a node runs, if its configuration allows it. The payload is its standard input: a string as it is,
/// anything else as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ExecTarget {
    /// The program's absolute path and its arguments. With `shell`: the script for `/bin/sh`, followed by `$1`, `$2`
    /// and so on.
    pub argv: Vec<String>,
    #[serde(default, skip_serializing_if = "is_false")]
    pub shell: bool,
    /// Environment variables, in addition to `PATH`, `HOME`, `USER`, `LOGNAME`, `SHELL` and those that describe the
    /// run. Except for known non-secrets such as `PATH`, reads return `whsec_***`, and writing that back keeps the
    /// current value. `{"secret": "NAME"}` refers to a secret.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty", deserialize_with = "secrets::texts")]
    pub env: BTreeMap<String, String>,
    /// Further environment variables, which are no secrets: reads show them, and they are never masked in the output.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub vars: BTreeMap<String, String>,
    /// The working directory. Default: the user's home.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cwd: Option<String>,
    /// The user to run as. Default: the first user in the node's configuration, or else the node's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// In octal digits, such as `027`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub umask: Option<String>,
    #[serde(default, skip_serializing_if = "ExecLimits::is_unlimited")]
    pub limits: ExecLimits,
    /// Exit codes that mean success.
    #[serde(default = "default_success", skip_serializing_if = "is_default_success")]
    pub success: Vec<i32>,
    /// Exit codes that allow a retry. Default: all that are not in `success`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry: Option<Vec<i32>>,
    /// Only nodes that have all of these labels run it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: Labels,
    /// Stores the standard output as the run's output: as JSON if it parses, and otherwise as a string without its last
    /// line break.
    #[serde(default, skip_serializing_if = "is_false")]
    pub capture: bool,
    /// With `capture`: the output is always a string, also if it looks like a number or other JSON.
    #[serde(default, skip_serializing_if = "is_false")]
    pub capture_text: bool,
    /// Fills placeholders such as `{{ payload.id }}` and `{{ scheduled_at }}` into the arguments and `env`. The
    /// program and scripts cannot have any.
    #[serde(default, skip_serializing_if = "is_false")]
    pub templates: bool,
}

/// Resource limits for a program.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct ExecLimits {
    /// Total memory of all its processes, in MiB. On a node without cgroups, the address space of each process.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory_mib: Option<u32>,
    /// CPU time of each process, in whole seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu: Option<Millis>,
    /// Open files of each process.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub files: Option<u32>,
    /// The number of processes. On a node without cgroups, all of the user's processes count.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub processes: Option<u32>,
}

impl ExecLimits {
    fn is_unlimited(&self) -> bool {
        *self == Self::default()
    }
}

impl ExecTarget {
    /// Returns the variables of `env` and `vars`, each after the name of its field.
    pub fn variables(&self) -> impl Iterator<Item = (&'static str, &String, &String)> {
        let fields = [("env", &self.env), ("vars", &self.vars)].into_iter();
        fields.flat_map(|(field, variables)| variables.iter().map(move |(name, value)| (field, name, value)))
    }

    /// Creates a command target with defaults for everything else.
    pub fn new(argv: Vec<String>) -> Self {
        Self {
            argv,
            shell: false,
            env: BTreeMap::new(),
            vars: BTreeMap::new(),
            cwd: None,
            user: None,
            umask: None,
            limits: ExecLimits::default(),
            success: default_success(),
            retry: None,
            labels: Labels::new(),
            capture: false,
            capture_text: false,
            templates: false,
        }
    }
}

extended_layout! {
    ExecTarget, [argv, shell, env, cwd, user, umask, limits, success, retry], [labels], [capture],
    [templates, vars, capture_text]
}

fn default_success() -> Vec<i32> {
    vec![0]
}

fn is_default_success(codes: &Vec<i32>) -> bool {
    *codes == [0]
}

fn is_false(value: &bool) -> bool {
    !value
}

/// Where a node writes a backup. Writing such a task requires the `cluster` permission.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct BackupTarget {
    /// An absolute path on the node, or `s3://BUCKET/PREFIX`.
    pub to: String,
    /// After a backup, all but this many of the backups there are deleted. Default: 7.
    #[serde(default = "default_keep")]
    pub keep: u32,
    /// Backups of at most this age are kept too, however many they are.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_for: Option<crate::Millis>,
    /// Only nodes that have all of these labels write it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: Labels,
}

extended_layout! { BackupTarget, [to, keep, labels], [keep_for] }

impl BackupTarget {
    pub fn new(to: impl Into<String>) -> Self {
        Self { to: to.into(), keep: default_keep(), keep_for: None, labels: Labels::new() }
    }
}

fn default_keep() -> u32 {
    7
}

/// A function that a service has registered with the node that it embeds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct HandlerTarget {
    pub name: String,
    /// Only nodes that have all of these labels call it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: Labels,
}

impl HandlerTarget {
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), labels: Labels::new() }
    }
}

impl Encode for HandlerTarget {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let Self { name, labels } = self;
        encode_extended(encoder, name, (!labels.is_empty()).then_some(labels))
    }
}

impl<Context> Decode<Context> for HandlerTarget {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (name, labels) = decode_extended(decoder)?;
        Ok(Self { name, labels: labels.unwrap_or_default() })
    }
}

bincode::impl_borrow_decode!(HandlerTarget);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::internal::codec::{decode_body, encode_body};

    #[test]
    fn allow_denied_networks_is_an_input_alias() {
        let target: HttpTarget =
            serde_json::from_str(r#"{"url": "http://a/", "allow_denied_networks": true}"#).unwrap();
        assert_eq!(serde_json::to_value(target).unwrap()["reach_denied"], true);
        let right: crate::Right = serde_json::from_str(r#""allow_denied_networks""#).unwrap();
        assert_eq!(serde_json::to_value(right).unwrap(), "reach");
    }

    #[test]
    fn a_webhook_without_new_fields_keeps_its_old_encoding() {
        let encoded = |follow_redirects, reach_denied| {
            let target = HttpTarget { follow_redirects, reach_denied, ..HttpTarget::new("http://a/") };
            let mut bytes = Vec::new();
            encode_body(&target, &mut bytes);
            assert_eq!(decode_body::<HttpTarget>("webhook", &bytes).unwrap(), target);
            bytes
        };
        let plain = encoded(false, false);
        let follows = encoded(true, false);
        // The encoding of builds without `reach_denied`: the extension marker, the base fields, and `true`.
        assert_eq!(follows, [&[255][..], &plain, &[1]].concat());
        assert_eq!([encoded(false, true).len(), encoded(true, true).len()], [plain.len() + 4; 2]);
    }

    #[test]
    fn a_target_without_labels_keeps_its_old_encoding() {
        let encoded = |target: &Target| {
            let mut bytes = Vec::new();
            encode_body(target, &mut bytes);
            assert_eq!(decode_body::<Target>("target", &bytes).unwrap(), *target);
            bytes
        };
        let exec = ExecTarget { umask: Some("027".into()), ..ExecTarget::new(vec!["/x".into()]) };
        for mut target in [Target::Exec(exec), Target::Handler(HandlerTarget::new("x"))] {
            let plain = encoded(&target);
            target.labels_mut().unwrap().insert("zone".into(), "eu".into());
            let labelled = encoded(&target);
            // The target's variant, the extension marker, and the base fields.
            assert_eq!((labelled[0], &labelled[2..=plain.len()]), (plain[0], &plain[1..]));
        }
    }
}
