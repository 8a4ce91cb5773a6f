//! Baseline: Redis syncing its append-only file on every write, as one process without a replica. 64 connections write
//! 256-byte values under distinct keys, as `submit_single_64` writes tasks.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use super::external::{self, free_address};
use crate::latency::Latencies;
use crate::report::Row;

const NAME: &str = "redis_set_fsync_always";
const CONNECTIONS: usize = 64;
const VALUE: [u8; 256] = [b'x'; 256];

/// Measures the write rate. Returns `None` if Redis is not installed.
pub async fn measure(scratch: &Path, within: Duration) -> Result<Option<Row>> {
    let directory = tempfile::Builder::new().prefix("campanile-").tempdir_in(scratch)?;
    let address = free_address()?;
    let mut command = Command::new("redis-server");
    command.args(["--port", &address.port().to_string(), "--bind", "127.0.0.1", "--save", ""]);
    command.args(["--appendonly", "yes", "--appendfsync", "always", "--dir"]).arg(directory.path());
    let Some(_redis) = external::start(command, address).await? else { return Ok(None) };
    let started = Instant::now();
    let mut clients = JoinSet::new();
    for client in 0..CONNECTIONS {
        let stream = TcpStream::connect(address).await?;
        clients.spawn(write(stream, client, started, within));
    }
    let mut latencies = Latencies::default();
    while let Some(part) = clients.join_next().await {
        latencies.add(&part??);
    }
    let per_second = latencies.len() as f64 / started.elapsed().as_secs_f64();
    let detail = format!("one process, appendfsync always, 256 B, {CONNECTIONS} connections");
    Ok(Some(Row::new(NAME, per_second, "writes/s").latencies(&latencies).detail(detail)))
}

/// Writes keys one request at a time in Redis's protocol (RESP2), and returns the latencies.
async fn write(mut stream: TcpStream, client: usize, started: Instant, within: Duration) -> Result<Latencies> {
    const OK: &[u8; 5] = b"+OK\r\n";
    stream.set_nodelay(true)?;
    let mut latencies = Latencies::default();
    let mut response = *OK;
    let mut number = 0;
    while started.elapsed() < within {
        let key = format!("task:{client}:{number}");
        let mut request = format!("*3\r\n$3\r\nSET\r\n${}\r\n{key}\r\n${}\r\n", key.len(), VALUE.len()).into_bytes();
        request.extend_from_slice(&VALUE);
        request.extend_from_slice(b"\r\n");
        let sent = Instant::now();
        stream.write_all(&request).await?;
        stream.read_exact(&mut response).await?;
        if &response != OK {
            bail!("redis rejected a write: {}", String::from_utf8_lossy(&response));
        }
        latencies.record(sent.elapsed());
        number += 1;
    }
    Ok(latencies)
}
