//! A single node in a temporary directory.

use std::time::Duration;

use campanile::model::Level;
use campanile::{Node, NodeBuilder};
use tempfile::TempDir;

pub async fn start(builder: NodeBuilder) -> (Node, TempDir) {
    let data = tempfile::tempdir().unwrap();
    let node = builder.data(data.path()).start().await.unwrap();
    with_timeout(node.ready()).await.unwrap();
    until(async || node.client().cluster().await.unwrap().level == Level::NEWEST).await;
    (node, data)
}

pub async fn with_timeout<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(60), future).await.expect("timed out")
}

pub async fn until(holds: impl AsyncFn() -> bool) {
    with_timeout(async {
        while !holds().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
}
