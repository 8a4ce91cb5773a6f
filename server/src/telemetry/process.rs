//! The standard metrics of a process, from `/proc`. They are absent where that cannot be read.

use std::fmt::Write;
use std::fs;

/// The unit of times in `/proc`, which is the same on all architectures.
const TICKS_PER_SECOND: f64 = 100.0;

/// Returns the number after `name` in a file with one value a line.
fn number_after(file: &str, name: &str) -> Option<f64> {
    let text = fs::read_to_string(file).ok()?;
    text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok())
}

/// Appends the metrics in the OpenMetrics format.
pub fn render(text: &mut String) {
    // A simulated node must not see the real process.
    let Some(stat) = (!cfg!(madsim)).then(|| fs::read_to_string("/proc/self/stat").ok()).flatten() else { return };
    // The fields are counted from 1, and the second one is a name in parentheses.
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
    let seconds = |field: usize| Some(fields.get(field - 3)?.parse::<f64>().ok()? / TICKS_PER_SECOND);
    let sum = |left: Option<f64>, right: Option<f64>| Some(left? + right?);
    let memory = number_after("/proc/self/status", "VmRSS:").map(|kib| kib * 1024.0);
    let files = fs::read_dir("/proc/self/fd").ok().map(|files| files.count() as f64);
    let started = sum(number_after("/proc/stat", "btime"), seconds(22));
    for (name, kind, help, value) in [
        ("cpu_seconds", "counter", "Processor time that this process has used", sum(seconds(14), seconds(15))),
        ("resident_memory_bytes", "gauge", "Resident memory of this process", memory),
        ("open_fds", "gauge", "Open file descriptors", files),
        ("max_fds", "gauge", "Limit on open file descriptors", number_after("/proc/self/limits", "Max open files")),
        ("start_time_seconds", "gauge", "When this process started, in Unix time", started),
    ] {
        let (Some(value), suffix) = (value, if kind == "counter" { "_total" } else { "" }) else { continue };
        // Writing into a string cannot fail.
        let _ = writeln!(
            text,
            "# HELP process_{name} {help}\n# TYPE process_{name} {kind}\nprocess_{name}{suffix} {value}"
        );
    }
}
