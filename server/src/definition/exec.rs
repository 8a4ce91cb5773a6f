//! Validates the target that runs a command.

use campanile_model::secrets::parts as secret_parts;
use campanile_model::{Code, ExecTarget, Rejection, limits};

use super::{check_max, check_secret_placeholders, invalid};

/// Validates a command, as far as that is possible without knowing the node that will run it.
pub(super) fn check_exec(exec: &ExecTarget) -> Result<(), Rejection> {
    let Some(program) = exec.argv.first().filter(|program| !program.is_empty()) else {
        return Err(invalid("target.exec.argv", "there is no program to run"));
    };
    let problem = if program.split('/').any(|part| part == "..") {
        Some("contains `..`: give the program's direct path")
    } else {
        (!program.starts_with('/')).then_some("is not an absolute path; to run a shell command line, set shell")
    };
    if let Some(problem) = problem.filter(|_| !exec.shell) {
        return Err(invalid("target.exec.argv[0]", format!("{program:?} {problem}")));
    }
    let variables = exec.variables().map(|(_, name, value)| name.len() + value.len() + 2).sum::<usize>();
    let arguments = exec.argv.iter().map(|argument| argument.len() + 1).sum::<usize>();
    check_max(
        "target.exec",
        "the total length of arguments and variables in bytes",
        arguments + variables,
        limits::EXEC_BYTES,
    )?;
    let texts = exec.argv.iter().chain(exec.variables().map(|(_, _, value)| value)).chain(&exec.cwd).chain(&exec.user);
    if texts.into_iter().any(|text| text.contains('\0')) {
        return Err(invalid("target.exec", "arguments and variables must not contain a zero byte"));
    }
    if exec.capture_text && !exec.capture {
        return Err(invalid("target.exec.capture_text", "capture_text needs capture"));
    }
    check_variables(exec)?;
    if exec.cwd.as_ref().is_some_and(|cwd| !cwd.starts_with('/')) {
        return Err(invalid("target.exec.cwd", "the working directory must be an absolute path"));
    }
    if exec.user.as_ref().is_some_and(String::is_empty) {
        return Err(invalid(
            "target.exec.user",
            "the user must not be empty; omit the field to run as the node's user",
        ));
    }
    let is_octal =
        |mask: &String| (1..=4).contains(&mask.len()) && mask.bytes().all(|byte| matches!(byte, b'0'..=b'7'));
    if exec.umask.as_ref().is_some_and(|mask| !is_octal(mask)) {
        return Err(invalid("target.exec.umask", "a umask is one to four octal digits, such as 027"));
    }
    let limits = &exec.limits;
    let resource_limits =
        [limits.memory_mib, limits.files, limits.processes, limits.cpu.map(|cpu| u32::from(cpu.0 > 0))];
    if resource_limits.contains(&Some(0)) {
        return Err(invalid("target.exec.limits", "limits must be greater than zero"));
    }
    check_exit_codes(exec)
}

fn check_variables(exec: &ExecTarget) -> Result<(), Rejection> {
    for (kind, name, value) in exec.variables() {
        let field = format!("target.exec.{kind}.{name}");
        if kind == "vars"
            && (exec.env.contains_key(name) || secret_parts(value).iter().any(|(_, secret)| secret.is_some()))
        {
            return Err(invalid(field, "a variable in vars cannot refer to a secret, or also be in env"));
        }
        if name.is_empty() || name.contains(['=', '\0']) || name.starts_with("CAMPANILE_") {
            let why = "a variable name must not be empty, contain =, or start with CAMPANILE_";
            return Err(invalid(field, why));
        }
        check_secret_placeholders(&field, value)?;
    }
    Ok(())
}

fn check_exit_codes(exec: &ExecTarget) -> Result<(), Rejection> {
    if exec.success.is_empty() {
        return Err(invalid("target.exec.success", "list at least one exit code, or the command can never succeed"));
    }
    for (field, codes) in [("success", Some(&exec.success)), ("retry", exec.retry.as_ref())] {
        if let Some(codes) = codes.filter(|codes| codes.len() > limits::EXIT_CODES) {
            let message = format!("there are {} exit codes, the limit is {}", codes.len(), limits::EXIT_CODES);
            return Err(Rejection::new(Code::LimitExceeded, message).with_field(format!("target.exec.{field}")));
        }
        if let Some(code) = codes.into_iter().flatten().find(|code| !(0..=255).contains(*code)) {
            return Err(invalid(format!("target.exec.{field}"), format!("exit code {code} is not between 0 and 255")));
        }
    }
    if let Some(code) = exec.retry.iter().flatten().find(|code| exec.success.contains(code)) {
        return Err(invalid("target.exec.retry", format!("exit code {code} is also listed in `success`")));
    }
    Ok(())
}
