//! Measures an idle embedded node's memory and CPU use, and how many empty handler runs per second three nodes
//! complete. All nodes share this process and one disk. `make bench-embedded` prints the results with their targets,
//! and fails if one is missed.

use std::error::Error;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use campanile::Node;
use campanile::client::{Client, NamedTask};
use campanile::model::{HandlerTarget, Millis, Schedule, Target, TaskSpec};
use tokio::time::sleep;

/// The library leaves the choice of allocator to its host. This is the one that `campanile serve` uses.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const RUNS: usize = 100_000;
const BATCH: usize = 1000;
/// Time allowed for creating the tasks before they are due.
const SETUP_TIME: Duration = Duration::from_secs(15);
const IDLE_TIME: Duration = Duration::from_secs(20);

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    if !std::env::args().any(|arg| arg == "--bench") {
        // `cargo test --all-targets` also runs this binary: skip the measurements.
        return Ok(());
    }
    let is_small = footprint().await?;
    let is_fast = handlers().await?;
    if is_small && is_fast { Ok(()) } else { Err("a result missed its target (shown in parentheses)".into()) }
}

/// Measures an idle node. Returns whether its memory and CPU use meet their targets.
async fn footprint() -> Result<bool, Box<dyn Error>> {
    let data = tempfile::tempdir()?;
    let node = Node::builder().data(data.path()).start().await?;
    node.ready().await?;
    sleep(Duration::from_secs(2)).await;
    let before = cpu_time()?;
    sleep(IDLE_TIME).await;
    let percent = (cpu_time()? - before).as_secs_f64() / IDLE_TIME.as_secs_f64() * 100.0;
    let mib = rss_mib()?;
    println!("embedded_footprint  {mib:.0} MiB (60), {percent:.2} % of a core (0.5)");
    node.shutdown(Duration::from_secs(1)).await?;
    Ok(mib < 60.0 && percent < 0.5)
}

/// Measures handler throughput. Returns whether it meets its target.
async fn handlers() -> Result<bool, Box<dyn Error>> {
    let data = tempfile::tempdir()?;
    let done = Arc::new(AtomicUsize::new(0));
    let nodes = start(data.path(), &done).await?;
    let client = nodes[0].client();
    let due = client.preview(&delayed_spec(), 1, None).await?.items[0].scheduled_at;
    let due_at = Instant::now() + SETUP_TIME;
    let spec = TaskSpec::new(vec![Schedule::At(due)], Target::Handler(HandlerTarget::new("empty")));
    let tasks = vec![NamedTask { name: None, state: None, decided_until: None, spec }; BATCH];
    for _ in 0..RUNS / BATCH {
        client.create_batch(&tasks, None).await?;
    }
    if Instant::now() > due_at {
        return Err("creating the tasks took too long: they were due before the setup finished".into());
    }
    while done.load(Ordering::Relaxed) < RUNS || live_runs(&client).await? > 0 {
        sleep(Duration::from_millis(20)).await;
    }
    let elapsed = due_at.elapsed();
    let rate = RUNS as f64 / elapsed.as_secs_f64();
    println!("handler_rate        {rate:.0} runs/s (15000): {RUNS} due at once, all ended after {elapsed:.1?}");
    for node in nodes {
        node.shutdown(Duration::from_secs(1)).await?;
    }
    Ok(rate >= 15_000.0)
}

fn delayed_spec() -> TaskSpec {
    TaskSpec::new(vec![Schedule::Delay(Millis::from(SETUP_TIME))], Target::Handler(HandlerTarget::new("empty")))
}

async fn start(data: &Path, done: &Arc<AtomicUsize>) -> Result<Vec<Node>, Box<dyn Error>> {
    let ports: Vec<_> = (0..3).map(|_| std::net::TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
    let addresses =
        ports.iter().map(|port| port.local_addr().map(|at| at.to_string())).collect::<Result<Vec<_>, _>>()?;
    drop(ports);
    let mut nodes = Vec::new();
    for id in 1..=3 {
        let done = done.clone();
        let node = Node::builder().id(id).data(data.join(id.to_string())).peers((1..).zip(addresses.clone()));
        let node = node.handler("empty", move |_, ()| {
            done.fetch_add(1, Ordering::Relaxed);
            async { Ok(()) }
        });
        nodes.push(node.start().await?);
    }
    for node in &nodes {
        node.ready().await?;
    }
    Ok(nodes)
}

async fn live_runs(client: &Client) -> Result<u64, Box<dyn Error>> {
    Ok(client.cluster().await?.live_runs)
}

/// Returns this process's CPU time. The kernel counts it in ticks of 10 ms (proc(5)).
fn cpu_time() -> Result<Duration, Box<dyn Error>> {
    let stat = fs::read_to_string("/proc/self/stat")?;
    let (_, fields) = stat.rsplit_once(") ").ok_or("cannot parse /proc/self/stat")?;
    let ticks = fields.split(' ').skip(11).take(2).map(str::parse::<u32>).sum::<Result<u32, _>>()?;
    Ok(Duration::from_millis(10) * ticks)
}

fn rss_mib() -> Result<f64, Box<dyn Error>> {
    let status = fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).ok_or("no VmRSS")?;
    Ok(line.trim().trim_end_matches(" kB").parse::<f64>()? / 1024.0)
}
