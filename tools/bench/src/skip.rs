//! Lets a test say that it cannot run, which Rust's test harness has no way to express. `make test` counts such a test
//! as skipped instead of passed.

use std::fmt::Display;
use std::fs::OpenOptions;
use std::io::Write;

/// Names the file that gets a line for each skipped test.
const SKIPS_VAR: &str = "CAMPANILE_TEST_SKIPS";

/// Records that the machine or the user lacks something that no installation provides, such as root.
pub fn unsupported(why: impl Display) {
    let line = format!("{}: {why}\n", std::thread::current().name().unwrap_or("a test"));
    eprint!("SKIPPED {line}");
    if let Some(path) = std::env::var_os(SKIPS_VAR) {
        let file = OpenOptions::new().create(true).append(true).open(path);
        file.and_then(|mut file| file.write_all(line.as_bytes())).expect("the list of skipped tests is writable");
    }
}

/// Returns whether a program is missing from `PATH`, and if so records the skip.
///
/// # Panics
///
/// If it is missing and `CI` is `true`.
pub fn lacks(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_missing = !std::env::split_paths(&path).any(|directory| directory.join(program).is_file());
    if is_missing {
        assert!(std::env::var_os("CI").is_none_or(|ci| ci != "true"), "{program} is not in PATH, and CI needs it");
        unsupported(format_args!("{program} is not in PATH"));
    }
    is_missing
}
