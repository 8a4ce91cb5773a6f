//! The transactional outbox pattern: commit to your own database and schedule a task, atomically.
//!
//! Every order needs a reminder. A service that commits the order and then creates the task can crash in between. One
//! that creates the task first may never commit the order. So the service writes the reminder to an outbox table in the
//! same transaction as the order, and a relay submits it to Campanile. The relay may submit a row twice if it crashes
//! before deleting it; the task's name and the idempotency key ensure that only one task is created.
//!
//! ```sh
//! cargo run -p campanile --example outbox
//! ```
//!
//! The same works with Postgres, where several relays can share the table with `FOR UPDATE SKIP LOCKED`.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use campanile::client::{self, Client, NamedTask};
use campanile::model::{HandlerTarget, Json, Millis, Schedule, Target, TaskSpec, Timestamp};
use campanile::{HandlerContext, Node};
use rusqlite::Connection;

/// `Send + Sync`, so that spawned tasks can return it.
type Error = Box<dyn std::error::Error + Send + Sync>;

/// The most rows that one call of `relay` submits.
const BATCH_SIZE: u32 = 100;

pub fn open(path: &str) -> rusqlite::Result<Connection> {
    let database = Connection::open(path)?;
    // Task names and idempotency keys derive from these ids, so `AUTOINCREMENT` keeps deleted ids from being reused.
    database.execute_batch(
        "CREATE TABLE IF NOT EXISTS orders (id INTEGER PRIMARY KEY AUTOINCREMENT, customer TEXT NOT NULL);
         CREATE TABLE IF NOT EXISTS outbox
             (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT NOT NULL, task TEXT NOT NULL, refused TEXT);",
    )?;
    Ok(database)
}

/// Writes an order and its reminder in one transaction.
pub fn place_order(database: &mut Connection, customer: &str, remind_in: Millis) -> Result<i64, Error> {
    // Use an absolute time: a delay would only start when the relay submits the task, however late that is.
    let now = Timestamp::from_millis(0).saturating_add(SystemTime::now().duration_since(UNIX_EPOCH)?.into());
    let remind_at = Schedule::At(now.saturating_add(remind_in));
    let transaction = database.transaction()?;
    transaction.execute("INSERT INTO orders (customer) VALUES (?1)", [customer])?;
    let order = transaction.last_insert_rowid();
    let mut reminder = TaskSpec::new(vec![remind_at], Target::Handler(HandlerTarget::new("remind")));
    reminder.payload = Some(Json::from_value(&customer.into()));
    let name = format!("remind-of-order-{order}");
    let task = serde_json::to_string(&reminder)?;
    transaction.execute("INSERT INTO outbox (name, task) VALUES (?1, ?2)", [name, task])?;
    transaction.commit()?;
    Ok(order)
}

/// Submits a batch of committed outbox rows, and returns how many were accepted. Call it in a loop.
///
/// A permanently rejected task does not block the others: the reason goes into its row's `refused` column. After fixing
/// the cause, set that column to NULL and the row is submitted again.
///
/// Takes the connection by `&mut` because threads cannot share it.
pub async fn relay(database: &mut Connection, client: &Client) -> Result<usize, Error> {
    let rows = pending_rows(database)?;
    let mut submitted = 0;
    for (id, name, task) in rows {
        if let Some(reason) = submit(client, id, name, &task).await? {
            database.execute("UPDATE outbox SET refused = ?1 WHERE id = ?2", (reason, id))?;
        } else {
            database.execute("DELETE FROM outbox WHERE id = ?1", [id])?;
            submitted += 1;
        }
    }
    Ok(submitted)
}

/// Reads the oldest pending rows. This is a separate function because a statement is not `Send`, and so must not live
/// across an `await`.
fn pending_rows(database: &Connection) -> rusqlite::Result<Vec<(i64, String, String)>> {
    let mut statement =
        database.prepare("SELECT id, name, task FROM outbox WHERE refused IS NULL ORDER BY id LIMIT ?1")?;
    let rows = statement.query_map([BATCH_SIZE], |row| Ok((row.get(0)?, row.get(1)?, row.get(2)?)))?;
    rows.collect()
}

/// Submits one task. Returns the reason if the task is permanently rejected. After an `Err`, a retry may succeed.
async fn submit(client: &Client, id: i64, name: String, task: &str) -> Result<Option<String>, client::Error> {
    let spec = match serde_json::from_str(task) {
        Ok(spec) => spec,
        Err(error) => return Ok(Some(error.to_string())),
    };
    let task = NamedTask { name: Some(name), state: None, decided_until: None, spec };
    match client.create_task(&task, Some(&format!("outbox-{id}"))).await {
        Ok(_) => Ok(None),
        // Submitted so long ago that the idempotency key has expired.
        Err(error) if error.code() == Some("task_exists") => Ok(None),
        // Reject the row only if the task itself is at fault. An unknown token (401) or a failing node (500) is not the
        // task's fault.
        Err(error) => match error.problem() {
            Some(problem) if !problem.retryable && matches!(problem.status, 400 | 402..=499) => {
                Ok(Some(error.to_string()))
            }
            _ => Err(error),
        },
    }
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let (sender, mut reminders) = tokio::sync::mpsc::unbounded_channel();
    let remind = move |_: HandlerContext, customer: String| {
        let sender = sender.clone();
        async move { sender.send(customer).map_err(|_| "the receiver was dropped".into()) }
    };
    let node = Node::builder().data("outbox-example").handler("remind", remind).start().await?;
    node.ready().await?;

    let mut database = open("outbox-example/shop.db")?;
    let mut relay_database = open("outbox-example/shop.db")?;
    let client = node.client();
    tokio::spawn(async move {
        loop {
            if let Err(error) = relay(&mut relay_database, &client).await {
                eprintln!("the relay failed and will retry: {error}");
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    });
    println!("committed order {}", place_order(&mut database, "Ann", Millis::from_secs(1))?);
    println!("reminded {}", reminders.recv().await.ok_or("the node has stopped")?);
    node.shutdown(Duration::from_secs(5)).await?;
    Ok(())
}
