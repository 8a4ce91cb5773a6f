//! Tests an app on an embedded node.

use std::sync::Mutex;
use std::sync::mpsc::channel;
use std::time::Duration;

use campanile::client::SyncOptions;
use campanile::{App, Node};

use crate::support::{start, with_timeout};

/// The test's runtime has one thread.
#[tokio::test]
async fn a_handler_that_blocks_the_runtime_keeps_its_lease() {
    let (node, _data) = start(Node::builder()).await;
    let (outlasted, has_outlasted) = channel();
    let has_outlasted = Mutex::new(has_outlasted);
    let mut app = App::new("shop", node.client());
    let task = app.task("block").handler(move |_, ()| {
        let result = has_outlasted.lock().unwrap().recv_timeout(Duration::from_secs(60));
        async move { Ok(result?) }
    });
    app.sync(SyncOptions::default()).await.unwrap();
    let run = task.enqueue(&()).await.unwrap();

    // The node has had two leases' time to take the run away.
    let (client, id) = (node.client(), run.id);
    let watcher = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let ended =
            runtime.block_on(async { tokio::time::timeout(Duration::from_secs(8), client.wait_for_end(id)).await });
        outlasted.send(()).unwrap();
        ended.is_err()
    });
    let worker = app.worker().unwrap().lease(Duration::from_secs(3)).spawn().unwrap();
    with_timeout(run.result()).await.unwrap();
    assert!(watcher.join().unwrap());
    assert_eq!(node.client().get_run(id).await.unwrap().attempt, 1);
    worker.shutdown(Duration::ZERO).await;
}
