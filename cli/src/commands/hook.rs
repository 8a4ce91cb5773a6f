//! The `hook` command: endpoints that turn signed webhooks into events.

use campanile_client::Client;
use campanile_model::api::HookView;
use campanile_model::{HookSpec, SignatureScheme};
use clap::Subcommand;

use super::failure::Failure;
use super::output::{Output, json_name, table};
use super::words::{self, words};

#[derive(Debug, Subcommand)]
pub enum Hook {
    /// Create a hook, or replace all of it
    #[command(visible_alias = "set", alias = "create")]
    Put {
        #[arg(value_name = "NAME")]
        name: String,
        /// Type of the events
        #[arg(long = "type", value_name = "TYPE")]
        kind: String,
        /// How the sender signs its requests
        #[arg(long, default_value = "standard_webhooks", value_parser = words::<SignatureScheme>(&["standard_webhooks", "github"]))]
        scheme: SignatureScheme,
        /// Name of the namespace's secret that the sender signs with
        #[arg(long, value_name = "NAME")]
        secret: String,
        /// Label the hook; repeatable
        #[arg(long, value_name = "KEY=VALUE", value_parser = words::pair)]
        label: Vec<(String, String)>,
    },
    /// Show a hook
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

impl Hook {
    pub async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let path = |name: &str| format!("/v1/namespaces/{}/hooks/{}", client.namespace(), name.replace('/', "%2F"));
        let describe = |hooks: &[HookView]| {
            let row = |HookView { name, spec, .. }: &HookView| {
                vec![name.clone(), spec.kind.clone(), json_name(spec.scheme), spec.secret.clone(), path(name)]
            };
            table(&["NAME", "TYPE", "SCHEME", "SECRET", "PATH"], hooks.iter().map(row))
        };
        match self {
            Self::Put { name, kind, scheme, secret, label } => {
                let mut spec = HookSpec::new(kind, scheme, secret);
                spec.labels.extend(label);
                output.written("hook", &client.put_hook(&name, &spec).await?)?;
                output.flush()?;
                output.note(&format!("the sender posts to {}", path(&name)));
                Ok(())
            }
            Self::Get { name } => {
                output.print(&client.get_hook(&name).await?, |hook| describe(std::slice::from_ref(hook)))
            }
            Self::List => output.print(client.list_hooks().await?.as_slice(), describe),
            Self::Delete { name } => {
                client.delete_hook(&name).await?;
                output.note(&format!("deleted hook {name}"));
                Ok(())
            }
        }
    }
}
