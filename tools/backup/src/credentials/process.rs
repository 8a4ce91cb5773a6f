//! Runs a profile's `credential_process`. Errors must never quote its arguments or its output.

use std::io::Read;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use super::{Keys, parse_json};
use crate::Result;

const TIMEOUT: Duration = Duration::from_secs(60);
const MAX_OUTPUT_BYTES: usize = 64 << 10;

pub fn keys(line: &str) -> Result<Keys> {
    let words = shlex::split(line).unwrap_or_default();
    let (program, arguments) = words.split_first().ok_or("it is empty, or has an unclosed quote")?;
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped());
    // These may hold Campanile's own secrets.
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"CAMPANILE_")) {
        command.env_remove(name);
    }
    let mut child = command.spawn().map_err(|error| format!("cannot run {program}: {error}"))?;
    let output = output_of(&mut child);
    // Both do nothing if it has exited.
    let _ = child.kill();
    let _ = child.wait();
    parse_json(&output.map_err(|why| format!("{program} {why}"))?)
}

fn output_of(child: &mut Child) -> Result<String> {
    let started = Instant::now();
    let late = || format!("did not end within {} s", TIMEOUT.as_secs());
    let pipe = child.stdout.take().expect("the output is piped").take(MAX_OUTPUT_BYTES as u64 + 1);
    let (sender, receiver) = mpsc::channel::<std::io::Result<String>>();
    std::thread::spawn(move || sender.send(std::io::read_to_string(pipe)));
    let output = receiver.recv_timeout(TIMEOUT).map_err(|_| late())?;
    let output = output.map_err(|error| format!("printed no text: {error}"))?;
    if output.len() > MAX_OUTPUT_BYTES {
        return Err(format!("printed more than {MAX_OUTPUT_BYTES} bytes"));
    }
    while started.elapsed() < TIMEOUT {
        match child.try_wait().map_err(|error| format!("cannot be waited for: {error}"))? {
            Some(status) if status.success() => return Ok(output),
            Some(status) => return Err(format!("failed with {status}")),
            None => std::thread::sleep(Duration::from_millis(10)),
        }
    }
    Err(late())
}
