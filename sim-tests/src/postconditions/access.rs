//! Tokens, roles and secrets are what the last command about them has said.

use campanile_model::{AccessToken, Command, Grant, Level, Role, Secret, TaskId, known_role};
use campanile_store::keys::{Beside, NAMES};

use super::Step;
use super::stored::{State, all_of};

pub(super) fn judge(step: &Step) {
    let (was, is) = (step.was(), step.is());
    let role = |state: State, name| state.beside::<Role>(Beside::Role, "", name);
    let secret = |state: State, namespace, name| state.beside::<Secret>(Beside::Secret, namespace, name);
    match step.command {
        Command::CreateToken { name, token: given } => {
            let made = AccessToken { created_at: step.time, ..AccessToken::clone(given) };
            let is_there = |grant: &Grant| grant.namespace.as_ref().is_none_or(|name| was.namespace(name).is_some());
            step.hold_all([
                ("it is new, and as was said", (token(was, name), token(is, name)) == (None, Some(made))),
                ("its roles and namespaces are there", given.grants.iter().all(|it| has_role(was, it) && is_there(it))),
            ]);
        }
        Command::RevokeToken { name } => {
            step.hold_all([("it was there, and is gone", token(was, name).is_some() && token(is, name).is_none())]);
        }
        Command::UseTokens { names } => {
            let used = |name: &str| token(was, name).map(|token| AccessToken { used_at: Some(step.time), ..token });
            let are_used = names.iter().all(|name| token(is, name) == used(name));
            let there_are = names.iter().filter(|name| token(was, name).is_some()).count();
            step.hold_all([("those that are there were used now", are_used && step.counts(there_are))]);
        }
        Command::PutRole { name, role: given } => {
            step.hold_all([("it is as was said", role(is, name).as_ref() == Some(given))]);
        }
        Command::DeleteRole { name } => step.hold_all([
            ("it was there, and is gone", role(was, name).is_some() && role(is, name).is_none()),
            ("no token has it", !is_granted(was, name)),
        ]),
        Command::PutSecret { namespace, name, secret: given, instead_of } => {
            let before = secret(was, namespace, name);
            let fits = instead_of.is_none() || before.as_ref().map(|it| &it.value) == instead_of.as_ref();
            let wanted = if fits { Some(Secret::clone(given)) } else { before };
            step.hold_all([
                ("it is as was said, unless another came first", secret(is, namespace, name) == wanted),
                ("its namespace is open", was.is_open(namespace)),
            ]);
        }
        Command::DeleteSecret { namespace, name } => {
            let has_gone = secret(was, namespace, name).is_some() && secret(is, namespace, name).is_none();
            step.hold_all([("it was there, and is gone", has_gone)]);
        }
        Command::SealTask { task, version, sealed } => sealed_anew(step, (*task, *version), sealed),
        _ => {}
    }
}

pub(super) fn token(state: State, name: &str) -> Option<AccessToken> {
    state.beside(Beside::Token, "", name)
}

pub(super) fn tokens(state: State) -> Vec<AccessToken> {
    state.rows(NAMES, &all_of(Beside::Token)).into_iter().map(|(_, token)| token).collect()
}

pub(super) fn has_role(state: State, grant: &Grant) -> bool {
    known_role(&grant.role).is_some() || state.beside::<Role>(Beside::Role, "", &grant.role).is_some()
}

pub(super) fn is_granted(state: State, role: &str) -> bool {
    tokens(state).iter().flat_map(|token| &token.grants).any(|grant| grant.role == role)
}

/// A version that was replaced may have gone, with the last of its runs.
fn sealed_anew(step: &Step, (task, version): (TaskId, u32), sealed: &[(String, String)]) {
    let may_be_gone = step.task(task).is_none_or(|task| task.version != version) && step.counts(0);
    let Some(mut wanted) = step.before.specs.get(&(task, version)).filter(|_| !may_be_gone).cloned() else { return };
    let mut done = 0;
    for (_, text) in wanted.secrets_mut(Level::NEWEST) {
        if let Some((_, new)) = sealed.iter().find(|(old, _)| old == text) {
            text.clone_from(new);
            done += 1;
        }
    }
    step.hold_all([(
        "just those secrets are replaced",
        step.spec(task, version) == Some(&wanted) && step.counts(done),
    )]);
}
