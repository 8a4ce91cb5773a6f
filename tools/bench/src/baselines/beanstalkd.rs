//! Baseline: beanstalkd, a work queue, syncing its log on every write. It is one process without a replica, and keeps
//! reservations only in memory. Workers reserve and delete one job at a time, as those of `queue_throughput_single`
//! claim and complete runs.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use super::external::{self, free_address};
use crate::report::Row;

pub const NAME: &str = "queue_throughput_single_beanstalkd";

/// Measures how fast `workers` workers process `jobs` jobs. Returns `None` if beanstalkd is not installed.
pub async fn measure(scratch: &Path, jobs: u64, workers: usize, payload: &str) -> Result<Option<Row>> {
    let directory = tempfile::Builder::new().prefix("campanile-").tempdir_in(scratch)?;
    let address = free_address()?;
    let mut command = Command::new("beanstalkd");
    command.args(["-l", "127.0.0.1", "-p", &address.port().to_string(), "-f", "0", "-b"]).arg(directory.path());
    let Some(_beanstalkd) = external::start(command, address).await? else { return Ok(None) };
    let mut producer = Connection::open(address).await?;
    for _ in 0..jobs {
        producer.put(payload).await?;
    }
    let mut consumers = Vec::new();
    for _ in 0..workers {
        consumers.push(Connection::open(address).await?);
    }
    let started = Instant::now();
    let mut work = JoinSet::new();
    for mut consumer in consumers {
        work.spawn(async move {
            let mut done = 0;
            while let Some(job) = consumer.reserve().await? {
                consumer.delete(&job).await?;
                done += 1;
            }
            Ok::<u64, anyhow::Error>(done)
        });
    }
    let mut done = 0;
    while let Some(ended) = work.join_next().await {
        done += ended??;
    }
    ensure!(done == jobs, "only {done} of {jobs} jobs were processed");
    let per_second = jobs as f64 / started.elapsed().as_secs_f64();
    let detail =
        format!("one process, a sync for every write, no replica; {jobs} jobs, {workers} workers, 1 at a time");
    Ok(Some(Row::new(NAME, per_second, "jobs/s").detail(detail)))
}

/// A connection that sends one request at a time in beanstalkd's protocol.
struct Connection(BufReader<TcpStream>);

impl Connection {
    async fn open(address: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Self(BufReader::new(stream)))
    }

    /// Sends a request, and returns the first line of the response.
    async fn request(&mut self, request: &str) -> Result<String> {
        self.0.write_all(request.as_bytes()).await?;
        let mut line = String::new();
        self.0.read_line(&mut line).await?;
        Ok(line.trim_end().to_owned())
    }

    async fn put(&mut self, payload: &str) -> Result<()> {
        // No priority, no delay, and a time-to-run of ten minutes.
        let response = self.request(&format!("put 0 0 600 {}\r\n{payload}\r\n", payload.len())).await?;
        ensure!(response.starts_with("INSERTED "), "beanstalkd rejected a job: {response:?}");
        Ok(())
    }

    /// Reserves a ready job and returns its id, or `None` if there is none.
    async fn reserve(&mut self) -> Result<Option<String>> {
        let response = self.request("reserve-with-timeout 0\r\n").await?;
        match response.split(' ').collect::<Vec<_>>()[..] {
            ["TIMED_OUT"] => Ok(None),
            ["RESERVED", job, bytes] => {
                let length: usize = bytes.parse().context("parsing the length of a job")?;
                // The body is followed by CRLF.
                self.0.read_exact(&mut vec![0_u8; length + 2]).await?;
                Ok(Some(job.to_owned()))
            }
            _ => bail!("unexpected response from beanstalkd to reserve: {response:?}"),
        }
    }

    async fn delete(&mut self, job: &str) -> Result<()> {
        let response = self.request(&format!("delete {job}\r\n")).await?;
        ensure!(response == "DELETED", "beanstalkd did not delete job {job}: {response:?}");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn processes_every_job() {
        if crate::skip::lacks("beanstalkd") {
            return;
        }
        let scratch = tempfile::tempdir().unwrap();
        // `measure` fails if a job is lost or processed twice.
        assert!(measure(scratch.path(), 20, 3, "two\r\nlines").await.unwrap().unwrap().value > 0.0);
    }
}
