//! Starts child processes that cannot outlive this process.
//!
//! The kernel's parent-death signal is tied to the thread that forked. Children are therefore started from one thread
//! that lives as long as the launcher, never from a runtime thread that may exit.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command};
use std::sync::mpsc;

use rustix::process::{Signal, getpid, getppid, set_parent_process_death_signal};

type ReplySender = mpsc::Sender<io::Result<Child>>;

#[derive(Debug)]
pub struct Launcher {
    requests: mpsc::Sender<(Command, ReplySender)>,
}

impl Launcher {
    pub fn start() -> io::Result<Self> {
        let (requests, queue) = mpsc::channel::<(Command, ReplySender)>();
        std::thread::Builder::new().name("launcher".into()).spawn(move || {
            for (mut command, reply) in queue {
                // If the caller has given up, kill the child.
                if let Err(mpsc::SendError(Ok(mut child))) = reply.send(command.spawn()) {
                    let _ = child.kill();
                    let _ = child.wait();
                }
            }
        })?;
        Ok(Self { requests })
    }

    /// Starts a process in its own process group, so that Ctrl-C in the terminal reaches only this program.
    pub fn spawn(&self, mut command: Command) -> io::Result<Child> {
        let parent = getpid();
        command.process_group(0);
        // SAFETY: between fork and exec only two system calls are made; nothing allocates or takes a lock.
        unsafe {
            command.pre_exec(move || {
                set_parent_process_death_signal(Some(Signal::KILL))?;
                // The parent may have died before the signal was set up.
                if getppid() == Some(parent) { Ok(()) } else { Err(io::ErrorKind::NotFound.into()) }
            });
        }
        let (reply, outcome) = mpsc::channel();
        let gone = || io::Error::other("the launcher thread has exited");
        self.requests.send((command, reply)).map_err(|_| gone())?;
        outcome.recv().map_err(|_| gone())?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_child_dies_with_its_launcher() {
        let launcher = Launcher::start().unwrap();
        let mut command = Command::new("sleep");
        command.arg("600");
        let mut child = launcher.spawn(command).unwrap();
        assert!(child.try_wait().unwrap().is_none());
        drop(launcher);
        let status = child.wait().unwrap();
        assert_eq!(std::os::unix::process::ExitStatusExt::signal(&status), Some(9));
    }

    #[test]
    fn a_missing_program_is_an_error() {
        let launcher = Launcher::start().unwrap();
        assert_eq!(launcher.spawn(Command::new("/no/such/program")).unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
