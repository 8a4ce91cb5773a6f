//! Tests that a plug-in keeps its latest versions with their modules, and that a version never changes.

use campanile_model::*;

use super::events::act;
use crate::apply::testing::*;

/// Returns the command that installs a version whose module is the text `module`.
fn install(version: &str, module: &str) -> EventAction {
    let hooks = vec![Trigger::on("a.b")];
    let limits = PluginLimits::default();
    let version = PluginVersion { name: version.into(), sha256: module.into(), bytes: 1, hooks, limits };
    EventAction::InstallPlugin { name: "p".into(), version, module: PluginModule(module.into()) }
}

/// Returns the versions, after checking that exactly their modules are stored.
fn versions(m: &Machine) -> Vec<String> {
    let Plugin { versions } = m.view().named("default", "p").unwrap().unwrap_or_default();
    assert_eq!(m.view().all_named::<PluginModule>(None).unwrap().len(), versions.len());
    for (version, _) in &versions {
        let module = m.view().plugin_module("default", "p", &version.name).unwrap().unwrap();
        assert_eq!(module.0, version.sha256.as_bytes());
    }
    versions.into_iter().map(|(version, _)| version.name).collect()
}

#[test]
fn a_version_never_changes() {
    let mut m = Machine::new();
    assert_eq!(act(&mut m, install("1", "a")), Reply::Stored(Stored::Created));
    assert_eq!(act(&mut m, install("1", "a")), Reply::Stored(Stored::Unchanged));
    assert_eq!(act(&mut m, install("2", "b")), Reply::Stored(Stored::Updated));
    assert_eq!(code(&act(&mut m, install("1", "c"))), Some(Code::InvalidField));
    assert_eq!(versions(&m), ["2", "1"]);
}

#[test]
fn the_versions_that_were_installed_last_are_kept() {
    let mut m = Machine::new();
    for version in ["1", "2", "3", "4", "5", "1", "6"] {
        act(&mut m, install(version, version));
    }
    assert_eq!(versions(&m), ["6", "1", "5", "4", "3"]);
    let delete = || EventAction::DeletePlugin { name: "p".into() };
    assert_eq!(act(&mut m, delete()), Reply::Stored(Stored::Deleted));
    assert_eq!(code(&act(&mut m, delete())), Some(Code::PluginNotFound));
    assert_eq!(versions(&m), [""; 0]);
}

#[test]
fn plugins_are_deleted_with_their_namespace() {
    let mut m = Machine::new();
    let namespace = || "other".to_owned();
    m.run(Command::CreateNamespace { namespace: namespace() });
    m.run(Command::EventAction { namespace: namespace(), action: Box::new(install("1", "a")) });
    assert_eq!(m.view().all_named::<PluginModule>(None).unwrap().len(), 1);
    m.run(Command::DeleteNamespace { namespace: namespace(), force: false, max_keys: 10 });
    assert_eq!(m.view().all_named::<Plugin>(None).unwrap(), []);
    assert_eq!(m.view().all_named::<PluginModule>(None).unwrap(), []);
}

/// Writes every kind of row for plug-ins, for the fixtures of stored formats.
pub(super) fn script_plugins() -> Machine {
    let mut m = Machine::new();
    for action in [install("1", "a"), EventAction::DeletePlugin { name: "p".into() }, install("2", "b")] {
        act(&mut m, action);
    }
    m.create("calls", TaskSpec::plain(Vec::new(), Target::Plugin(PluginTarget::new("p"))), None);
    m
}
