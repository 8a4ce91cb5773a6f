//! The `hook` command: endpoints that turn signed webhooks into events.

use campanile_client::Client;
use campanile_model::api::HookView;
use campanile_model::{HmacAlgorithm, HookHmac, HookSpec, SignatureScheme};
use clap::{Args, Subcommand};

use super::failure::Failure;
use super::output::{Output, json_name, table};
use super::source::describe_rejects;
use super::words::{self, words};

#[derive(Debug, Subcommand)]
pub enum Hook {
    /// Create a hook, or replace all of it
    #[command(visible_alias = "set", alias = "create")]
    Put(Box<Put>),
    /// Show a hook with its counts and its latest refusals
    #[command(visible_alias = "show")]
    Get {
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// List hooks
    List,
    /// Delete a hook
    Delete {
        #[arg(value_name = "NAME")]
        name: String,
    },
}

#[derive(Debug, Args)]
pub struct Put {
    #[arg(value_name = "NAME")]
    name: String,
    /// Type of the events
    #[arg(long = "type", value_name = "TYPE")]
    kind: String,
    /// How the sender signs its requests
    #[arg(long, default_value = "standard_webhooks", value_parser = words::<SignatureScheme>(&["standard_webhooks", "svix", "github", "stripe", "slack", "hmac"]))]
    scheme: SignatureScheme,
    /// Name of the namespace's secret that the sender signs with
    #[arg(long, value_name = "NAME")]
    secret: String,
    /// Header whose value is the event's id, such as x-github-delivery
    #[arg(long, value_name = "HEADER")]
    id_header: Option<String>,
    /// For hmac: header that has the signature, in hexadecimal or base64
    #[arg(long, value_name = "HEADER", required_if_eq("scheme", "hmac"))]
    signature_header: Option<String>,
    /// For hmac: text before the signature, such as sha256=
    #[arg(long, value_name = "TEXT", requires = "signature_header")]
    signature_prefix: Option<String>,
    /// For hmac: hash function [default: sha256]
    #[arg(long, requires = "signature_header", value_parser = words::<HmacAlgorithm>(&["sha1", "sha256", "sha512"]))]
    algorithm: Option<HmacAlgorithm>,
    /// For hmac: header that has the time of the request
    #[arg(long, value_name = "HEADER", requires = "signature_header")]
    timestamp_header: Option<String>,
    /// For hmac: what is signed [default: {timestamp}.{body}, or {body} without --timestamp-header]
    #[arg(long, value_name = "TEMPLATE", requires = "signature_header")]
    signed: Option<String>,
    /// Label the hook; repeatable
    #[arg(long, value_name = "KEY=VALUE", value_parser = words::pair)]
    label: Vec<(String, String)>,
}

impl Put {
    fn spec(self) -> HookSpec {
        let mut spec = HookSpec::new(self.kind, self.scheme, self.secret);
        spec.id_header = self.id_header;
        spec.hmac = self.signature_header.map(|header| {
            let mut hmac = HookHmac::default();
            hmac.header = header;
            hmac.prefix = self.signature_prefix;
            hmac.algorithm = self.algorithm.unwrap_or_default();
            hmac.timestamp_header = self.timestamp_header;
            hmac.signed = self.signed;
            hmac
        });
        spec.labels.extend(self.label);
        spec
    }
}

impl Hook {
    pub async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let path = |name: &str| format!("/v1/namespaces/{}/hooks/{}", client.namespace(), name.replace('/', "%2F"));
        let describe = |hooks: &[HookView]| {
            let row = |HookView { name, spec, accepted, refused, .. }: &HookView| {
                vec![
                    name.clone(),
                    spec.kind.clone(),
                    json_name(spec.scheme),
                    spec.secret.clone(),
                    path(name),
                    accepted.to_string(),
                    refused.to_string(),
                ]
            };
            table(&["NAME", "TYPE", "SCHEME", "SECRET", "PATH", "ACCEPTED", "REFUSED"], hooks.iter().map(row))
        };
        match self {
            Self::Put(put) => {
                let name = put.name.clone();
                let spec = put.spec();
                output.written("hook", &client.put_hook(&name, &spec).await?)?;
                output.flush()?;
                output.note(&format!("the sender posts to {}", path(&name)));
                Ok(())
            }
            Self::Get { name } => output.print(&client.get_hook(&name).await?, |hook| {
                describe(std::slice::from_ref(hook)) + &describe_rejects(["REFUSED", "DELIVERY"], &hook.refusals)
            }),
            Self::List => output.print(client.list_hooks().await?.as_slice(), describe),
            Self::Delete { name } => {
                client.delete_hook(&name).await?;
                output.note(&format!("deleted hook {name}"));
                Ok(())
            }
        }
    }
}
