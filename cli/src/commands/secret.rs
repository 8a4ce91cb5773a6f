//! `secret`: values that tasks use by name and nobody can read back.

use campanile_client::Client;
use campanile_model::Millis;
use campanile_model::api::{PutSecret, SecretBody, SecretView};
use clap::Subcommand;

use super::failure::Failure;
use super::output::{Output, or_dash, table};

#[derive(Debug, Subcommand)]
pub enum Secret {
    /// List the names of all
    List,
    /// Give one a value, which is read from standard input: tasks name it as {{ secrets.NAME }}
    Set {
        #[arg(value_name = "NAME")]
        name: String,
        /// Sign webhooks with the old value, too, for so long
        #[arg(long, value_name = "SPAN")]
        keep_old: Option<Millis>,
        /// Let it go only to this host, such as api.example, api.example:8443 or *.corp.example, and to no command; may be
        /// given several times. Without --host or --any-host, the hosts stay as they are
        #[arg(long, value_name = "HOST")]
        host: Vec<String>,
        /// Let it go to any host, and to commands
        #[arg(long, conflicts_with = "host")]
        any_host: bool,
    },
    /// Delete one. Tasks that name it fail from then on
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
                // An editor and `echo` end it with a line's end, which is no part of it.
                let value = value.strip_suffix('\n').map_or(value.as_str(), |value| value.trim_end_matches('\r'));
                let mut put = SecretBody::from(PutSecret { value: value.to_owned(), keep_old });
                put.hosts = (any_host || !host.is_empty()).then_some(host);
                let secret = client.put_secret_with(&name, &put).await?;
                output.print(&secret, |secret| describe(std::slice::from_ref(secret)))
            }
            Self::Delete { name } => {
                client.delete_secret(&name).await?;
                output.note(&format!("secret {name} is gone"));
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
