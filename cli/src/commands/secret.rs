//! The `secret` command: values that tasks refer to by name, and that cannot be read back.

use campanile_client::Client;
use campanile_model::Millis;
use campanile_model::Need;
use campanile_model::api::{SecretBody, SecretView};
use clap::Subcommand;

use super::apply::references::warn_about_users;
use super::examples;
use super::failure::Failure;
use super::output::{Output, or_dash, table};

#[derive(Debug, Subcommand)]
pub enum Secret {
    /// List secrets, without their values
    List,
    /// Set a secret from standard input; tasks refer to it as {{ secrets.NAME }}
    #[command(after_help = examples::SECRET_SET)]
    Set {
        #[arg(value_name = "NAME")]
        name: String,
        /// Also sign webhooks with the old value for this long
        #[arg(long, value_name = "SPAN")]
        keep_old: Option<Millis>,
        /// Allow sending it only to this host, such as api.example, api.example:8443 or *.corp.example, and not to
        /// commands; repeatable. Without --host or --any-host, the hosts are unchanged
        #[arg(long, value_name = "HOST")]
        host: Vec<String>,
        /// Allow sending it to any host, and to commands
        #[arg(long, conflicts_with = "host")]
        any_host: bool,
    },
    /// Delete a secret; tasks that refer to it will fail
    Delete {
        #[arg(value_name = "NAME")]
        name: String,
    },
}

impl Secret {
    pub async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        match self {
            Self::List => output.print(&client.list_secrets().await?, |all| describe(all)),
            Self::Set { name, keep_old, host, any_host } => {
                let value = crate::files::text_from(std::io::stdin());
                let value = value.map_err(|error| Failure::usage(format!("standard input: {error}")))?;
                // Editors and `echo` add a trailing newline, which is not part of the secret.
                let value = value.strip_suffix('\n').map_or(value.as_str(), |value| value.trim_end_matches('\r'));
                let mut put = SecretBody::new(value);
                put.keep_old = keep_old;
                put.hosts = (any_host || !host.is_empty()).then_some(host);
                let secret = client.put_secret(&name, &put).await?;
                output.print(&secret, |secret| describe(std::slice::from_ref(secret)))
            }
            Self::Delete { name } => {
                client.delete_secret(&name).await?;
                output.note(&format!("deleted secret {name}"));
                let is_deleted = |need: Need<'_>| matches!(need, Need::Secret(used) if used == name);
                warn_about_users(client, output, is_deleted, "their attempts will fail").await;
                Ok(())
            }
        }
    }
}

fn describe(secrets: &[SecretView]) -> String {
    let rows = secrets.iter().map(|secret| {
        vec![
            secret.name.clone(),
            secret.changed_at.to_string(),
            or_dash(secret.old_until),
            if secret.hosts.is_empty() { "any".into() } else { secret.hosts.join(", ") },
        ]
    });
    table(&["NAME", "CHANGED", "OLD VALUE UNTIL", "HOSTS"], rows)
}
