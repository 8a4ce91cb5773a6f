//! Runs a worker in the background.

use std::time::Duration;

use campanile_seam::Threads;
use tokio::runtime::{Builder, Handle};
use tokio::sync::watch;

use super::{WorkerBuilder, WorkerHandle};
use crate::error::{Error, ErrorKind, Result};

/// A worker that runs in the background. Dropping this drains it without waiting for its handlers.
#[derive(Debug)]
#[must_use = "the worker stops when this is dropped"]
pub struct RunningWorker {
    handle: WorkerHandle,
    /// Closes when the worker has ended.
    running: watch::Receiver<()>,
}

impl RunningWorker {
    /// Drains the worker as [`WorkerHandle::drain`] does, and waits until it has ended.
    pub async fn shutdown(self, within: Duration) {
        self.handle.drain(within);
        self.drained().await;
    }

    /// Waits until the worker has ended, as it does after `campanile worker drain`.
    pub async fn drained(&self) {
        let _ = self.running.clone().changed().await;
    }
}

impl Drop for RunningWorker {
    fn drop(&mut self) {
        self.handle.drain(Duration::ZERO);
    }
}

impl WorkerBuilder {
    /// Builds the worker, and starts it. Its handlers run on the caller's runtime.
    ///
    /// So that no handler delays a heartbeat, the worker of a remote cluster gets a thread and connections of its own,
    /// and that of an embedded node runs on the node's threads.
    pub fn spawn(self) -> Result<RunningWorker> {
        let failed = |error| Error::new(ErrorKind::InvalidRequest, format!("cannot start the worker: {error}"));
        let handlers = Handle::try_current().map_err(|error| failed(error.to_string()))?;
        let mut worker = self.build()?;
        let handle = worker.handle();
        let (ended, running) = watch::channel(());
        let threads = worker.client.worker_threads.clone().unwrap_or_else(Threads::current);
        worker.spawn = Box::new(move |handler| drop(handlers.spawn(handler)));
        if let Some(client) = worker.client.with_own_connections()? {
            worker.client = client;
            let runtime =
                Builder::new_current_thread().enable_all().build().map_err(|error| failed(error.to_string()))?;
            let run = move || {
                runtime.block_on(worker.run());
                drop(ended);
            };
            std::thread::Builder::new()
                .name("campanile-worker".into())
                .spawn(run)
                .map_err(|error| failed(error.to_string()))?;
        } else {
            threads.spawn(async move {
                worker.run().await;
                drop(ended);
            });
        }
        Ok(RunningWorker { handle, running })
    }
}
