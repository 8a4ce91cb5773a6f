//! Checks a command against the node's allow-lists. Programs are matched by their real path, after resolving symbolic
//! links.

use std::fs::{self, Metadata};
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use campanile_model::ExecTarget;
use campanile_model::variables::is_unsafe_variable;
use glob::{MatchOptions, Pattern};
use nix::unistd::{Uid, User};

use crate::program::Rules;

const SHELL: &str = "/bin/sh";

/// A command that passed the checks: what to execute, and as which user.
#[derive(Debug)]
pub struct Allowed {
    /// The path to execute. Swapping the file between the check and the start needs write access to an allowed
    /// location.
    pub program: PathBuf,
    /// The program's name, followed by its arguments.
    pub argv: Vec<String>,
    pub user: Option<User>,
}

/// Resolves a command's program and user, or returns why the rules forbid the command.
pub fn check(exec: &ExecTarget, rules: &Rules) -> Result<Allowed, String> {
    let user = resolve_user(exec, rules)?;
    let Some(first) = exec.argv.first() else { return Err("the command has no program: argv is empty".into()) };
    if exec.shell {
        if !rules.shell {
            return Err("this node does not allow shell commands (exec_shell)".into());
        }
        let argv = [SHELL, "-c", first, SHELL].map(str::to_owned).into_iter();
        let argv = argv.chain(exec.argv.iter().skip(1).cloned()).collect();
        return Ok(Allowed { program: SHELL.into(), argv, user });
    }
    let program = Path::new(first).canonicalize().map_err(|error| format!("{first}: {error}"))?;
    if !rules.programs.iter().any(|allowed| matches_pattern(&program, allowed)) {
        let resolved = if program == Path::new(first) {
            String::new()
        } else {
            format!(", which resolves to {}", program.display())
        };
        return Err(format!("this node does not allow {first}{resolved} (exec_allow)"));
    }
    // If shell commands are allowed, a task can already run anything, so this check would add nothing.
    if !rules.shell
        && let Some(name) = exec.env.keys().find(|name| is_unsafe_variable(name))
    {
        return Err(format!(
            "this node does not allow tasks to set {name}, which can make a program run other code (exec_shell)"
        ));
    }
    let program = allowed_link_path(Path::new(first), rules).unwrap_or(program);
    Ok(Allowed { program, argv: exec.argv.clone(), user })
}

/// Returns an error message if the working directory is missing or the program is not executable. A path that this
/// process cannot inspect passes: only starting the command can tell.
pub fn check_paths(exec: &ExecTarget, allowed: &Allowed) -> Option<String> {
    let is_missing = |dir: &&String| match fs::metadata(dir) {
        Ok(metadata) => !metadata.is_dir(),
        Err(error) => matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
    };
    if let Some(cwd) = exec.cwd.as_ref().filter(is_missing) {
        return Some(format!("the directory {cwd} does not exist on this node (cwd)"));
    }
    let is_executable = |file: &Metadata| file.is_file() && file.permissions().mode() & 0o111 != 0;
    let file = fs::metadata(&allowed.program).ok()?;
    (!is_executable(&file)).then(|| format!("{} is not executable", allowed.program.display()))
}

/// Returns the program's path without resolving its last component, if that path is allowed too. Some programs depend
/// on the name that they are called by: `pg_dump` is a link to `pg_wrapper`.
fn allowed_link_path(program: &Path, rules: &Rules) -> Option<PathBuf> {
    let parent = program.parent()?.canonicalize().ok()?;
    let name = program.file_name()?;
    let is_allowed = |allowed: &String| {
        let (dir, name_pattern) = allowed.rsplit_once('/').unwrap_or_default();
        let name_matches =
            Pattern::new(name_pattern).is_ok_and(|name_pattern| name_pattern.matches(&name.to_string_lossy()));
        name_matches && matches_pattern(&parent, if dir.is_empty() { "/" } else { dir })
    };
    rules.programs.iter().any(is_allowed).then(|| parent.join(name))
}

/// Returns whether a resolved path matches a pattern. The pattern's literal prefix is resolved too, so `/bin/*` works
/// where `/bin` is a link.
fn matches_pattern(program: &Path, allowed: &str) -> bool {
    let options = MatchOptions { require_literal_separator: true, ..MatchOptions::default() };
    let has_wildcard = |part: &str| part.contains(['*', '?', '[']);
    let literal: PathBuf =
        Path::new(allowed).iter().take_while(|part| !has_wildcard(&part.to_string_lossy())).collect();
    let Ok(resolved) = literal.canonicalize() else { return false };
    let rest = Path::new(allowed).strip_prefix(&literal).unwrap_or(Path::new(""));
    let omit_separator = rest.as_os_str().is_empty() || resolved == Path::new("/");
    let prefix = Pattern::escape(&resolved.to_string_lossy()) + if omit_separator { "" } else { "/" };
    Pattern::new(&(prefix + &rest.to_string_lossy())).is_ok_and(|pattern| pattern.matches_path_with(program, options))
}

/// Returns the name of the user to run the command as. If the node is root and lists users, the default is the first of
/// them rather than root.
fn user_name<'n>(exec: &'n ExecTarget, rules: &'n Rules, is_root: bool) -> Option<&'n String> {
    exec.user.as_ref().or_else(|| rules.users.first().filter(|_| is_root))
}

/// Resolves and checks the user to run the command as. `None` means the node's own user.
fn resolve_user(exec: &ExecTarget, rules: &Rules) -> Result<Option<User>, String> {
    let current = Uid::effective();
    let Some(name) = user_name(exec, rules, current.is_root()) else { return Ok(None) };
    let found = User::from_name(name).map_err(|error| format!("user {name}: {error}"))?;
    let Some(user) = found else { return Err(format!("there is no user {name} on this node")) };
    let is_listed = rules.users.contains(name);
    if user.uid == current && (is_listed || rules.users.is_empty() || !current.is_root()) {
        return Ok(None);
    }
    if !is_listed {
        return Err(format!("this node does not allow commands to run as {name} (exec_users)"));
    }
    if !current.is_root() {
        return Err(format!("this node cannot run commands as {name}: it is not running as root"));
    }
    Ok(Some(user))
}

#[cfg(test)]
mod tests {
    use campanile_model::variables::UNSAFE_VARIABLES;

    use super::*;

    #[test]
    fn allow_list_is_matched_after_resolving_links() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        let at = |path: &str| root.join(path).display().to_string();
        for folder in ["jobs", "jobs/deep", "other"] {
            std::fs::create_dir(at(folder)).unwrap();
        }
        for file in ["jobs/a", "jobs/deep/b", "other/c"] {
            std::fs::write(at(file), "").unwrap();
        }
        std::os::unix::fs::symlink(at("other/c"), at("jobs/link")).unwrap();
        std::os::unix::fs::symlink(at("jobs"), at("linked")).unwrap();
        let rules = |allowed: &str| Rules { programs: vec![at(allowed)], ..Rules::default() };
        let is_allowed = |program: &str, allowed| check(&ExecTarget::new(vec![at(program)]), &rules(allowed)).is_ok();
        for (program, allowed, expected) in [
            ("jobs/a", "jobs/*", true),
            ("jobs/a", "jobs/a", true),
            ("jobs/a", "linked/*", true),
            ("linked/a", "jobs/*", true),
            ("jobs/link", "other/c", true),
            ("jobs/deep/../a", "jobs/*", true),
            ("jobs/link", "jobs/*", false),
            ("jobs/deep/b", "jobs/*", false),
            ("jobs/../other/c", "jobs/*", false),
            ("jobs/a", "job", false),
            ("jobs/nothing", "jobs/*", false),
        ] {
            assert_eq!(is_allowed(program, allowed), expected, "{program} by {allowed}");
        }
        assert!(matches_pattern(Path::new("/opt/jobs/a"), "/*/jobs/*") && !matches_pattern(Path::new("/opt/a"), "/*"));
        let shell = ExecTarget { shell: true, ..ExecTarget::new(vec!["echo $1".into(), "x".into()]) };
        assert!(check(&shell, &rules("*")).is_err());
        let allowed = check(&shell, &Rules { shell: true, ..Rules::default() }).unwrap();
        assert_eq!(allowed.argv, ["/bin/sh", "-c", "echo $1", "/bin/sh", "x"]);
    }

    #[test]
    fn allowed_link_is_executed_by_its_own_name() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        std::fs::write(root.join("wrapper"), "").unwrap();
        std::os::unix::fs::symlink("wrapper", root.join("dump")).unwrap();
        let at = |path: &str| root.join(path).display().to_string();
        for (allowed, expected) in [("dump", "dump"), ("*", "dump"), ("wrapper", "wrapper")] {
            let rules = Rules { programs: vec![at(allowed)], ..Rules::default() };
            let started = check(&ExecTarget::new(vec![at("dump")]), &rules).unwrap().program;
            assert_eq!(started, root.join(expected), "by {allowed}");
        }
    }

    #[test]
    fn unsafe_variables_are_rejected_unless_shell_is_allowed() {
        let rules = |shell| Rules { programs: vec!["/bin/*".into()], shell, ..Rules::default() };
        let exec = |name: &str| ExecTarget {
            env: [(name.to_owned(), "$(id)".to_owned())].into(),
            ..ExecTarget::new(vec!["/bin/sh".into()])
        };
        for name in ["BASH_ENV", "LD_PRELOAD", "BASH_FUNC_ls%%", "PATH"] {
            let reason = check(&exec(name), &rules(false)).unwrap_err();
            assert!(reason.contains(name) && reason.contains("exec_shell"), "{reason}");
            assert!(check(&exec(name), &rules(true)).is_ok(), "{name}");
        }
        assert!(check(&exec("PATHS"), &rules(false)).is_ok());
        let guide = include_str!("../../../../docs/guide/commands.md");
        let undocumented: Vec<_> =
            UNSAFE_VARIABLES.split(' ').filter(|name| !guide.contains(&format!("`{name}`"))).collect();
        assert!(undocumented.is_empty(), "the guide does not name {undocumented:?}");
    }

    #[test]
    fn missing_paths_are_detected_before_the_start() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        let job = root.join("job");
        fs::write(&job, "").unwrap();
        let rules = Rules { programs: vec![job.display().to_string()], ..Rules::default() };
        let path_error = |cwd: &str| {
            let exec = ExecTarget { cwd: Some(cwd.into()), ..ExecTarget::new(vec![job.display().to_string()]) };
            check_paths(&exec, &check(&exec, &rules).unwrap())
        };
        assert!(path_error("/").is_some_and(|reason| reason.ends_with("job is not executable")));
        fs::set_permissions(&job, fs::Permissions::from_mode(0o700)).unwrap();
        assert_eq!(path_error("/"), None);
        for cwd in ["/nowhere", "/etc/passwd", "/etc/passwd/jobs"] {
            assert!(path_error(cwd).is_some_and(|reason| reason.contains(&format!("the directory {cwd} "))), "{cwd}");
        }
        fs::remove_file(&job).unwrap();
        fs::create_dir(&job).unwrap();
        assert!(path_error("/").is_some_and(|reason| reason.ends_with("job is not executable")), "a directory");
    }

    #[test]
    fn commands_run_only_as_listed_users() {
        let exec = |user: &str| ExecTarget { user: Some(user.into()), ..ExecTarget::new(vec!["/bin/sh".into()]) };
        let rules = |users: &[&str]| Rules {
            programs: vec!["/bin/*".into()],
            users: users.iter().map(|user| (*user).to_owned()).collect(),
            ..Rules::default()
        };
        let rejection = |user, users: &[&str]| check(&exec(user), &rules(users)).unwrap_err();
        assert!(rejection("nobody", &[]).contains("exec_users"));
        assert!(rejection("no such user", &["no such user"]).contains("there is no user"));
        let current = User::from_uid(Uid::effective()).unwrap().unwrap().name;
        assert!(check(&exec(&current), &rules(&[])).unwrap().user.is_none());
        let no_user = ExecTarget::new(vec!["/bin/sh".into()]);
        let runs_as = |users: &[&str], is_root| user_name(&no_user, &rules(users), is_root).cloned();
        assert_eq!(
            runs_as(&["backup", "daily"], true).as_deref(),
            Some("backup"),
            "the default is the first listed user, not root"
        );
        assert_eq!((runs_as(&["backup"], false), runs_as(&[], true)), (None, None));
        if Uid::effective().is_root() {
            assert!(rejection(&current, &["nobody"]).contains("exec_users"), "root must be listed like any other user");
            assert!(check(&exec(&current), &rules(&["nobody", &current])).unwrap().user.is_none());
        }
    }
}
