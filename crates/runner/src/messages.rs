//! The protocol between a node and its runner: length-prefixed messages over the runner's standard input and output.
//! Instants are nanoseconds since boot, on a clock that both share.
//!
//! Both sides normally come from the same build. A changed message gets a new version and older versions are not
//! decoded, so a mismatch fails with an error that names the message.

use std::io;

use bincode::{Decode, Encode};
use campanile_model::Level;
use campanile_model::codec::{self, Versioned};

use crate::program::{End, Isolation, Program, Rules, Stream};

/// A message from the node. `id` is the number that the node assigned to a program.
#[derive(Clone, Debug, Encode, Decode)]
pub enum ToRunner {
    Start {
        id: u64,
        program: Box<Program>,
        until: u64,
    },
    Renew {
        id: u64,
        until: u64,
    },
    /// Stops the program within its own grace period.
    Stop {
        id: u64,
    },
    /// Stops the program by `by`, but no later than one grace period after its timeout.
    StopBy {
        id: u64,
        by: u64,
    },
    /// The runner gets only one program. If that exits by itself, its remaining processes keep running.
    KeepProcesses,
    /// Later programs may gain privileges through setuid and setgid files.
    AllowSetuid,
}

#[derive(Clone, Debug, Encode, Decode)]
pub enum FromRunner {
    Output {
        id: u64,
        stream: Stream,
        bytes: Vec<u8>,
    },
    Ended {
        id: u64,
        end: End,
    },
    /// Sent first, and again whenever the isolation method changes.
    Isolation(Isolation),
}

impl Versioned for Rules {
    const NAME: &'static str = "rules for a runner";
}

impl Versioned for ToRunner {
    const NAME: &'static str = "message to a runner";
}

impl Versioned for FromRunner {
    const NAME: &'static str = "message from a runner";
}

/// The longest message: enough for a payload and an environment.
const MAX_MESSAGE_BYTES: usize = 4 << 20;

/// Appends a message to `out`, with its length in front.
pub fn write<T: Versioned>(message: &T, out: &mut Vec<u8>) {
    let start = out.len();
    out.extend_from_slice(&[0; 4]);
    codec::encode_into(message, Level::NEWEST, out);
    let length = (out.len() - start - 4) as u32;
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
}

/// Removes and returns the first message in `bytes`, if it is complete.
pub fn read<T: Versioned>(bytes: &mut Vec<u8>) -> io::Result<Option<T>> {
    let Some(length) = bytes.first_chunk::<4>().map(|length| u32::from_be_bytes(*length) as usize) else {
        return Ok(None);
    };
    if length > MAX_MESSAGE_BYTES {
        return Err(io::Error::other(format!("a message of {length} bytes exceeds the size limit")));
    }
    let Some(message) = bytes.get(4..4 + length) else { return Ok(None) };
    let message = codec::decode(message).map_err(io::Error::other)?;
    bytes.drain(..4 + length);
    Ok(Some(message))
}

/// The runner's process name. It differs from the node's, so that killing the node by name leaves the runner alive to
/// clean up.
pub(crate) const NAME: &str = "commands";

/// Returns nanoseconds since boot. All processes on the machine share this clock, and it keeps counting during suspend.
#[cfg(target_os = "linux")]
pub(crate) fn monotonic() -> u64 {
    let now = nix::time::clock_gettime(nix::time::ClockId::CLOCK_BOOTTIME);
    // Linux always has this clock.
    now.map_or(0, |now| now.tv_sec() as u64 * 1_000_000_000 + now.tv_nsec() as u64)
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn monotonic() -> u64 {
    0
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use campanile_model::fixtures::{Fixtures, types_in};
    use campanile_model::{ExecTarget, Millis};

    use super::*;
    use crate::program::ATTEMPT_VAR;

    /// See [`campanile_model::fixtures`].
    #[test]
    fn recorded_messages_decode_or_fail_with_a_version_error() {
        let mut fixtures = Fixtures::new("../..", "runner.txt");
        fixtures.add(&Rules { programs: vec!["/bin/*".into()], users: vec!["nobody".into()], shell: true });
        let program = Program {
            exec: ExecTarget::new(vec!["/bin/cat".into()]),
            input: vec![1, 2],
            run_env: BTreeMap::from([(ATTEMPT_VAR.into(), "7".into())]),
            timeout: Millis(5000),
            grace: Millis(200),
        };
        fixtures.add(&ToRunner::Start { id: 7, program: Box::new(program), until: 300 });
        fixtures.add(&ToRunner::Renew { id: 7, until: 400 });
        fixtures.add(&ToRunner::Stop { id: 7 });
        fixtures.add(&ToRunner::StopBy { id: 7, by: 350 });
        for stream in [Stream::Output, Stream::Error] {
            fixtures.add(&FromRunner::Output { id: 7, stream, bytes: vec![3] });
        }
        let failed = End::Failed("why".into());
        for end in [End::Exited(1), End::Killed(9), End::TimedOut, End::Stopped, End::Abandoned, failed] {
            fixtures.add(&FromRunner::Ended { id: 7, end });
        }
        fixtures.add(&FromRunner::Isolation(Isolation {
            cgroup: Some("/a".into()),
            enforces_limits: true,
            caveat: Some("why".into()),
        }));
        fixtures.check(&types_in(&["src"]));

        let error = read::<Rules>(&mut vec![0, 0, 0, 1, 2]).unwrap_err().to_string();
        assert_eq!(error, "rules for a runner of version 2, but this build reads version 1");
    }

    #[test]
    fn messages_are_read_only_when_complete() {
        let message = FromRunner::Output { id: 7, stream: Stream::Error, bytes: vec![1, 2, 3] };
        let mut encoded = Vec::new();
        let mut buffer = Vec::new();
        write(&message, &mut encoded);
        write(&message, &mut encoded);
        let mut found = 0;
        for byte in encoded {
            buffer.push(byte);
            while let Some(FromRunner::Output { id: 7, stream: Stream::Error, bytes }) = read(&mut buffer).unwrap() {
                assert_eq!(bytes, [1, 2, 3]);
                found += 1;
            }
        }
        assert_eq!((found, buffer.len()), (2, 0));
        assert!(read::<FromRunner>(&mut vec![255; 9]).is_err(), "an oversized message must be rejected");
    }
}
