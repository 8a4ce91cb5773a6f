//! Starts an external server (etcd, Redis, beanstalkd or NATS) for the length of a measurement, if it is installed.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tokio::net::TcpStream;
use tokio::time::sleep;

const START_TIMEOUT: Duration = Duration::from_secs(10);

/// A server process that is killed on drop.
pub struct ExternalServer(Child);

impl Drop for ExternalServer {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub fn free_address() -> Result<SocketAddr> {
    Ok(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?)
}

/// Starts a program and waits until it listens at `address`. Returns `None` if the program is not installed.
pub async fn start(mut command: Command, address: SocketAddr) -> Result<Option<ExternalServer>> {
    let program = command.get_program().to_string_lossy().into_owned();
    let server = match command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn() {
        Ok(child) => ExternalServer(child),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error).with_context(|| format!("starting {program}")),
    };
    let deadline = Instant::now() + START_TIMEOUT;
    while TcpStream::connect(address).await.is_err() {
        ensure!(Instant::now() < deadline, "{program} did not start listening at {address}");
        sleep(Duration::from_millis(20)).await;
    }
    Ok(Some(server))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_missing_program_is_not_an_error() {
        let address = free_address().unwrap();
        assert!(start(Command::new("no-such-program-is-installed"), address).await.unwrap().is_none());
    }
}
