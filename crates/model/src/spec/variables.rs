//! Environment variables that can make a program load or run other code. In the lists, `*` matches any suffix.

/// Those of the loader, libraries, shells, interpreters and programs that call others. The guide has the same list.
pub const UNSAFE_VARIABLES: &str = "LD_* DYLD_* GCONV_PATH OPENSSL_* HOME XDG_* \
    PATH SHELL IFS PS4 ENV BASH_ENV BASH_FUNC_* BASHOPTS SHELLOPTS ZDOTDIR FPATH \
    PERL* PYTHON* RUBY* LUA_* PHP* NODE_OPTIONS NODE_PATH JAVA_* _JAVA_OPTIONS JDK_JAVA_OPTIONS CLASSPATH \
    GIT_* RSYNC_* SSH_* TAR_OPTIONS EDITOR VISUAL PAGER LESS*";

/// Further ones, which a task may set but a run's values may not.
const UNFILLED_VARIABLES: &str = "LOCPATH NLSPATH CDPATH PROMPT_COMMAND BROWSER MANPAGER SUDO_* AWKPATH AWKLIBPATH \
    MAKEFLAGS MAKEFILES CC CXX GEM_* BUNDLE_* NPM_CONFIG_* PIP_* BUN_* DENO_* GOFLAGS RUSTC* CARGO_* DOTNET_* CORECLR_* \
    PSMODULEPATH R_* JULIA_* TCLLIBPATH ERL_* CURL_HOME WGETRC PSQLRC KUBECONFIG DOCKER_CONFIG AWS_CONFIG_FILE \
    ANSIBLE_* RESTIC_PASSWORD_COMMAND BORG_RSH BORG_PASSCOMMAND";

/// Returns whether a task may set the variable only on a node that allows shell commands.
pub fn is_unsafe_variable(name: &str) -> bool {
    is_listed(UNSAFE_VARIABLES, name)
}

/// Returns whether the variable's value must not have placeholders.
pub fn loads_code(name: &str) -> bool {
    is_unsafe_variable(name) || is_listed(UNFILLED_VARIABLES, &name.to_ascii_uppercase())
}

fn is_listed(patterns: &str, name: &str) -> bool {
    patterns.split(' ').any(|pattern| match pattern.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => name == pattern,
    })
}
