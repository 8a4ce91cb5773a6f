//! The `token`, `role`, `audit` and `whoami` commands.

use std::path::PathBuf;

use campanile_client::{AuditQuery, Client};
use campanile_model::api::{AuditPage, AuditView, CreateToken, RoleBody, RoleView, TokenCreated, TokenView, Whoami};
use campanile_model::{Grant, Millis, Right};
use clap::{Args, Subcommand};

use super::examples;
use super::failure::Failure;
use super::output::{Output, key_values, or_dash, table};
use super::times::{Clock, When};
use super::{definition, init};

#[derive(Debug, Subcommand)]
pub enum Token {
    /// List tokens; their secrets are never shown
    List,
    /// Show a token
    #[command(alias = "get")]
    Show {
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// Create a token and print its secret, which is shown only once
    #[command(after_help = examples::TOKEN_CREATE)]
    Create {
        /// Name of the token in lists and in the audit log: a-z, 0-9, - and .
        #[arg(value_name = "NAME")]
        name: String,
        /// Role to grant: viewer, submitter, worker, operator, admin, or a custom role; repeatable
        #[arg(long, value_name = "ROLE", required = true)]
        role: Vec<String>,
        /// Grant the roles in this namespace only; repeatable [default: all namespaces and the cluster]
        #[arg(id = "within", long = "in", value_name = "NAMESPACE")]
        namespace: Vec<String>,
        /// Restrict the token to this queue; repeatable
        #[arg(long, value_name = "QUEUE")]
        queue: Vec<String>,
        /// Expire the token after this long
        #[arg(long, value_name = "SPAN")]
        expires_in: Option<Millis>,
    },
    /// Revoke a token, by its name or its secret
    Revoke {
        #[arg(value_name = "NAME", required_unless_present = "made_by")]
        name: Option<String>,
        /// Revoke all tokens that this caller created, directly or through other tokens, such as token:ci, file:admin
        /// or jwt:corp:anna
        #[arg(long, value_name = "CALLER", conflicts_with = "name")]
        made_by: Option<String>,
    },
    /// Replace the secret of a token from the nodes' --tokens file, and print it. The old secret stops working on every
    /// node
    Replace {
        /// Name of the token in the --tokens file
        #[arg(value_name = "NAME", default_value = init::ADMIN)]
        name: String,
        /// Directory created by `init`. The new secret of the admin token is stored there instead of printed
        #[arg(long, value_name = "DIR")]
        keys: Option<PathBuf>,
    },
}

impl Token {
    pub async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        match self {
            Self::List => output.print(&client.list_tokens().await?, |all| format_tokens(all)),
            Self::Show { name } => {
                output.print(&client.get_token(&name).await?, |token| format_tokens(std::slice::from_ref(token)))
            }
            Self::Create { name, role, namespace, queue, expires_in } => {
                let namespaces: Vec<Option<String>> =
                    if namespace.is_empty() { vec![None] } else { namespace.into_iter().map(Some).collect() };
                let grants = role.iter().flat_map(|role| {
                    let grant = |namespace: &Option<String>| Grant {
                        role: role.clone(),
                        namespace: namespace.clone(),
                        queues: queue.clone(),
                    };
                    namespaces.iter().map(grant).collect::<Vec<_>>()
                });
                let create = CreateToken { name, grants: grants.collect(), expires_in };
                output.print(&client.create_token(&create).await?, format_secret)
            }
            Self::Replace { name, keys: None } => output.print(&client.replace_file_token(&name).await?, format_secret),
            Self::Replace { name, keys: Some(directory) } => {
                if name != init::ADMIN || !directory.join("tokens.toml").exists() {
                    return Err(Failure::usage(
                        "--keys works only for the token admin, with a directory that `init` created",
                    ));
                }
                let replaced = client.replace_file_token(&name).await?;
                if let Err(failure) = init::store_admin_token(&directory, &replaced.secret) {
                    // The old secret no longer works, so the new one must not be lost.
                    output.print(&replaced, format_secret)?;
                    return Err(failure);
                }
                output.note(&format!(
                    "the old secret is retired; the new secret is in {}",
                    directory.join("admin.token").display()
                ));
                output.note(
                    "copy each node-ID/tokens.toml to its node, or a restore from an earlier backup brings back the old \
                     secret",
                );
                Ok(())
            }
            Self::Revoke { name: None, made_by } => {
                let revoked = client.revoke_tokens_made_by(&made_by.unwrap_or_default()).await?;
                output.note(&format!("tokens revoked: {}", revoked.len()));
                output.print(&revoked, |all| format_tokens(all))
            }
            Self::Revoke { name: Some(name), .. } => {
                client.revoke_token(&name).await?;
                output.note(&format!("revoked token {}", campanile_server::hide_tokens(&name)));
                Ok(())
            }
        }
    }
}

/// Formats only the secret, so that it can be redirected or piped: `> file`, `| vault …`.
fn format_secret(created: &TokenCreated) -> String {
    format!("{}\n", created.secret)
}

fn format_tokens(tokens: &[TokenView]) -> String {
    let rows = tokens.iter().map(|token| {
        vec![
            token.name.clone(),
            format_grants(&token.grants),
            token.created_by.clone(),
            or_dash(token.expires_at),
            or_dash(token.used_at),
        ]
    });
    table(&["NAME", "MAY", "MADE BY", "EXPIRES", "LAST USED"], rows)
}

fn format_grants(grants: &[Grant]) -> String {
    let format_grant = |grant: &Grant| {
        let queues = if grant.queues.is_empty() { String::new() } else { format!(" of {}", grant.queues.join(", ")) };
        let namespace = grant.namespace.as_ref().map(|name| format!(" in {name}")).unwrap_or_default();
        format!("{}{queues}{namespace}", grant.role)
    };
    grants.iter().map(format_grant).collect::<Vec<_>>().join("; ")
}

#[derive(Debug, Subcommand)]
pub enum Role {
    /// List roles and their permissions
    List,
    /// Create a role or replace its permissions; the change applies to its tokens at once
    #[command(after_help = examples::ROLE_SET)]
    Set {
        #[arg(value_name = "NAME")]
        name: String,
        /// read, write, run, exec, allow_denied_networks, capture, plugins, work, operate, observe, namespaces, cluster,
        /// access or audit
        #[arg(value_name = "PERMISSION", required = true, value_parser = parse_permission)]
        rights: Vec<Right>,
        /// Whether tokens created by a caller with this role must expire no later than that caller [default: unchanged]
        #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        tokens_expire_with_maker: Option<bool>,
    },
    /// Delete a role that no token uses
    Delete {
        #[arg(value_name = "NAME")]
        name: String,
    },
}

/// Returns a permission's name on the command line.
fn permission_name(right: Right) -> &'static str {
    if right == Right::Reach { "allow_denied_networks" } else { right.as_str() }
}

fn parse_permission(text: &str) -> Result<Right, String> {
    let permission = Right::ALL.iter().find(|right| permission_name(**right) == text);
    let all = || Right::ALL.iter().copied().map(permission_name).collect::<Vec<_>>().join(", ");
    permission.copied().ok_or_else(|| format!("unknown permission; use one of {}", all()))
}

impl Role {
    pub async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        match self {
            Self::List => output.print(&client.list_roles().await?, |all| format_roles(all)),
            Self::Set { name, rights, tokens_expire_with_maker } => {
                let mut put = RoleBody::new(rights);
                put.tokens_expire_with_maker = tokens_expire_with_maker;
                let previous = client.list_roles().await?.into_iter().find(|role| role.name == name);
                let role = client.put_role(&name, &put).await?;
                output.notes(&previous.map(|previous| definition::diff_settings(&previous, &role)).unwrap_or_default());
                output.print(&role, |role| format_roles(std::slice::from_ref(role)))
            }
            Self::Delete { name } => {
                client.delete_role(&name).await?;
                output.note(&format!("deleted role {name}"));
                Ok(())
            }
        }
    }
}

fn format_roles(roles: &[RoleView]) -> String {
    let rows = roles.iter().map(|role| {
        let rights: Vec<&str> = role.rights.iter().chain(&role.more_rights).copied().map(permission_name).collect();
        let limit = if role.tokens_expire_with_maker { " (tokens expire with their creator)" } else { "" };
        vec![role.name.clone(), rights.join(", ") + limit]
    });
    table(&["NAME", "RIGHTS"], rows)
}

/// The most audit rows to fetch in one request.
const PAGE_SIZE: usize = 1000;

/// Show the audit log of changes and denied requests, newest first
#[derive(Debug, Args)]
pub struct Audit {
    /// Only actions of this caller, such as token:ci
    #[arg(long, value_name = "CALLER")]
    by: Option<String>,
    /// Only actions in this namespace
    #[arg(id = "within", long = "in", value_name = "NAMESPACE")]
    namespace: Option<String>,
    /// Only actions on this task, run, queue or token
    #[arg(long, value_name = "NAME")]
    to: Option<String>,
    /// Only actions at or after this time
    #[arg(long, value_name = "TIME")]
    after: Option<When>,
    /// Only actions before this time
    #[arg(long, value_name = "TIME")]
    before: Option<When>,
    /// Only denied requests
    #[arg(long)]
    refused: bool,
    /// Maximum number of rows
    #[arg(long, value_name = "COUNT", default_value_t = 100)]
    limit: usize,
    /// Print all rows as JSON Lines, for archiving
    #[arg(long, conflicts_with = "limit")]
    export: bool,
}

impl Audit {
    pub async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let Self { by, namespace, to, after, before, refused: refused_only, limit, export } = self;
        let [after, before] = [after, before].map(|at| at.map(|at| Clock::utc().past(at)));
        let query = AuditQuery { by, namespace, to, after, before, refused_only, ..AuditQuery::default() };
        let mut all = Vec::new();
        let mut page_token = None;
        while export || all.len() < limit {
            let page_size = Some(if export { PAGE_SIZE } else { (limit - all.len()).min(PAGE_SIZE) });
            let AuditPage { items, next_page_token, note } =
                client.list_audit(&AuditQuery { limit: page_size, page_token, ..query.clone() }).await?;
            if let Some(note) = note.filter(|_| next_page_token.is_none()) {
                output.note(&format!("warning: {note}"));
            }
            if export {
                items.iter().try_for_each(|row| output.json_line(row))?;
            } else {
                all.extend(items);
            }
            page_token = next_page_token;
            if page_token.is_none() {
                break;
            }
        }
        if export { Ok(()) } else { output.print(&all, |all| format_audit(all)) }
    }
}

fn format_audit(rows: &[AuditView]) -> String {
    let rows = rows.iter().map(|row| {
        let resource = row.namespace.clone().into_iter().chain(Some(row.to.clone()).filter(|to| !to.is_empty()));
        let version = row.version.map(|version| format!(" v{version}")).unwrap_or_default();
        let times = if row.count > 1 { format!(" ({} times)", row.count) } else { String::new() };
        vec![
            row.at.to_string(),
            row.by.clone(),
            or_dash(row.from.as_ref()),
            format!("{}{times}", row.did),
            resource.collect::<Vec<_>>().join("/") + &version,
            or_dash(row.refused.as_ref()),
            row.reason.clone().unwrap_or_default(),
        ]
    });
    table(&["AT", "BY", "FROM", "DID", "TO", "REFUSED", "REASON"], rows)
}

/// Prints the caller's identity and grants, as the cluster sees them.
pub async fn whoami(client: &Client, output: &mut Output) -> Result<(), Failure> {
    output.print(&client.whoami().await?, |caller: &Whoami| {
        let expires = caller.expires_at.map(|at| at.to_string()).unwrap_or_default();
        key_values(vec![("name", caller.name.clone()), ("roles", format_grants(&caller.grants)), ("expires", expires)])
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_permission_for_denied_networks_has_the_name_of_its_flag() {
        assert_eq!(parse_permission("allow_denied_networks"), Ok(Right::Reach));
    }

    #[test]
    fn help_lists_every_permission() {
        let mut role = Role::augment_subcommands(clap::Command::new("role"));
        let help = role.find_subcommand_mut("set").unwrap().render_long_help().to_string();
        for right in Right::ALL {
            assert!(help.contains(permission_name(*right)), "{right}: {help}");
        }
    }
}
