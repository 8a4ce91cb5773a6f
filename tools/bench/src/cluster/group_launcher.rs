//! Starts child processes that cannot outlive this process, nor can their own children. It needs no parent-death signal.
//!
//! The children join the process group of a shell, which kills the group when its standard input closes.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

#[derive(Debug)]
pub struct Launcher {
    shell: Child,
}

impl Launcher {
    pub fn start() -> io::Result<Self> {
        let mut shell = Command::new("/bin/sh");
        // A group with a stopped member gets SIGHUP when this process dies, and a script may signal its group.
        shell.args(["-c", "trap '' HUP INT TERM; read -r line; kill -s KILL 0"]).process_group(0).stdin(Stdio::piped());
        Ok(Self { shell: shell.spawn()? })
    }

    /// Starts a process outside this program's process group, so that Ctrl-C in the terminal does not reach it.
    pub fn spawn(&self, mut command: Command) -> io::Result<Child> {
        command.process_group(self.shell.id().cast_signed()).spawn()
    }
}

impl Drop for Launcher {
    fn drop(&mut self) {
        // This closes the shell's input first. An error cannot be reported here.
        let _ = self.shell.wait();
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use super::*;

    #[test]
    fn a_child_dies_with_its_launcher() {
        let launcher = Launcher::start().unwrap();
        let mut command = Command::new("sleep");
        command.arg("600");
        let mut child = launcher.spawn(command).unwrap();
        assert!(child.try_wait().unwrap().is_none());
        drop(launcher);
        assert_eq!(child.wait().unwrap().signal(), Some(9));
    }
}
