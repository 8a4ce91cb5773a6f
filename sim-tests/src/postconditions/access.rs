//! Postconditions of the commands that change tokens, roles and secrets.

use campanile_model::{AccessToken, Command, Grant, Level, Role, Secret, TaskId, built_in_role};
use campanile_store::schema::{NAMES, Subspace};

use super::Step;
use super::stored::{RowView, prefix_of};

pub(super) fn check(step: &Step) {
    let old = step.old_rows();
    let new = step.new_rows();
    let role = |state: RowView, name| state.subspace_row::<Role>(Subspace::Role, "", name);
    let secret = |state: RowView, namespace, name| state.subspace_row::<Secret>(Subspace::Secret, namespace, name);
    match step.command {
        Command::CreateToken { name, token: given } => {
            let expected = AccessToken { created_at: step.time, ..AccessToken::clone(given) };
            let namespace_exists =
                |grant: &Grant| grant.namespace.as_ref().is_none_or(|name| old.namespace(name).is_some());
            step.require_all([
                (
                    "the token is new and matches the command",
                    (token(old, name), token(new, name)) == (None, Some(expected)),
                ),
                (
                    "the token's roles and namespaces exist",
                    given.grants.iter().all(|grant| has_role(old, grant) && namespace_exists(grant)),
                ),
            ]);
        }
        Command::RevokeToken { name } => {
            step.require_all([(
                "the token existed and is deleted",
                token(old, name).is_some() && token(new, name).is_none(),
            )]);
        }
        Command::UseTokens { names } => {
            let used = |name: &str| token(old, name).map(|token| AccessToken { used_at: Some(step.time), ..token });
            let are_used = names.iter().all(|name| token(new, name) == used(name));
            let existing = names.iter().filter(|name| token(old, name).is_some()).count();
            step.require_all([("every existing token is marked as used now", are_used && step.reply_counts(existing))]);
        }
        Command::PutRole { name, role: given } => {
            step.require_all([("the role matches the command", role(new, name).as_ref() == Some(given))]);
        }
        Command::DeleteRole { name } => step.require_all([
            ("the role existed and is deleted", role(old, name).is_some() && role(new, name).is_none()),
            ("no token holds the role", !is_granted(old, name)),
        ]),
        Command::PutSecret { namespace, name, secret: given, instead_of } => {
            let before = secret(old, namespace, name);
            let is_unchanged =
                instead_of.is_none() || before.as_ref().map(|stored| &stored.value) == instead_of.as_ref();
            let expected = if is_unchanged { Some(Secret::clone(given)) } else { before };
            step.require_all([
                (
                    "the secret matches the command, unless a concurrent write came first",
                    secret(new, namespace, name) == expected,
                ),
                ("the namespace is open", old.is_open(namespace)),
            ]);
        }
        Command::DeleteSecret { namespace, name } => {
            let is_deleted = secret(old, namespace, name).is_some() && secret(new, namespace, name).is_none();
            step.require_all([("the secret existed and is deleted", is_deleted)]);
        }
        Command::SealTask { task, version, sealed } => check_reencrypted(step, *task, *version, sealed),
        _ => {}
    }
}

pub(super) fn token(state: RowView, name: &str) -> Option<AccessToken> {
    state.subspace_row(Subspace::Token, "", name)
}

pub(super) fn tokens(state: RowView) -> Vec<AccessToken> {
    state.rows(NAMES, &prefix_of(Subspace::Token)).into_iter().map(|(_, token)| token).collect()
}

pub(super) fn has_role(state: RowView, grant: &Grant) -> bool {
    built_in_role(&grant.role).is_some() || state.subspace_row::<Role>(Subspace::Role, "", &grant.role).is_some()
}

pub(super) fn is_granted(state: RowView, role: &str) -> bool {
    tokens(state).iter().flat_map(|token| &token.grants).any(|grant| grant.role == role)
}

/// Checks the re-encryption of a task version's secrets. A superseded version may have been removed with its last run.
fn check_reencrypted(step: &Step, task: TaskId, version: u32, sealed: &[(String, String)]) {
    let may_be_gone = step.task(task).is_none_or(|task| task.version != version) && step.reply_counts(0);
    let Some(mut expected) = step.before.specs.get(&(task, version)).filter(|_| !may_be_gone).cloned() else { return };
    let mut done = 0;
    for (_, text) in expected.secrets_mut(Level::NEWEST) {
        if let Some((_, replacement)) = sealed.iter().find(|(old, _)| old == text) {
            text.clone_from(replacement);
            done += 1;
        }
    }
    step.require_all([(
        "exactly the listed secrets are replaced",
        step.spec(task, version) == Some(&expected) && step.reply_counts(done),
    )]);
}
