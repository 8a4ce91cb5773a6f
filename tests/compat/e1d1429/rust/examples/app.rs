use std::time::Duration;

use campanile::{App, Node};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let node = Node::builder().data("schedule").start().await?;
    node.ready().await?;

    let mut app = App::new("shop", node.client());
    let receipt = app.task("receipt").handler(async |_job, order: u64| Ok(format!("Thank you for order {order}")));
    app.task("report").cron("0 6 * * *", "Europe/Berlin").handler(async |job, ()| Ok(job.scheduled_at()));
    let worker = app.start().await?;

    println!("{}", receipt.enqueue(&8812).await?.result().await?);
    worker.shutdown(Duration::from_secs(10)).await;
    Ok(node.shutdown(Duration::from_secs(10)).await?)
}
