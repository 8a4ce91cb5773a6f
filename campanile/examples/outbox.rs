//! "Commit and schedule" as one step, with a database of your own: an outbox.
//!
//! An order is to be followed by a reminder. If the service wrote the order and then asked for the reminder, it could die in
//! between; if it asked first, the order might not be committed. So it writes the reminder beside the order, in one
//! transaction, and a relay hands it on. It may be handed on twice, when the relay dies before it has noted that it did: the
//! name and the idempotency key see to it that there is one task all the same.
//!
//! ```sh
//! cargo run -p campanile --example outbox
//! ```
//!
//! With Postgres it is the same; several relays take their rows with `FOR UPDATE SKIP LOCKED` then.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use campanile::client::{self, Client, NamedTask};
use campanile::model::{HandlerTarget, Json, Millis, Schedule, Target, TaskSpec, Timestamp};
use campanile::{HandlerContext, Node};
use rusqlite::Connection;

/// One that can go from thread to thread, as what is spawned does.
type Error = Box<dyn std::error::Error + Send + Sync>;

/// Handed on in one go.
const BATCH_SIZE: usize = 100;

pub fn open(path: &str) -> rusqlite::Result<Connection> {
    let database = Connection::open(path)?;
    // Names and idempotency keys are made of these ids: none comes again when its row is gone.
    database.execute_batch(
        "CREATE TABLE IF NOT EXISTS orders (id INTEGER PRIMARY KEY AUTOINCREMENT, customer TEXT NOT NULL);
         CREATE TABLE IF NOT EXISTS outbox
             (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT NOT NULL, task TEXT NOT NULL, refused TEXT);",
    )?;
    Ok(database)
}

/// Either both are there, the order and its reminder, or none.
pub fn place_order(database: &mut Connection, customer: &str, remind_in: Millis) -> Result<i64, Error> {
    // An instant: a delay would begin only when the relay hands it on, however late that is.
    let now = Timestamp::from_millis(0).saturating_add(SystemTime::now().duration_since(UNIX_EPOCH)?.into());
    let remind_at = Schedule::At(now.saturating_add(remind_in));
    let transaction = database.transaction()?;
    transaction.execute("INSERT INTO orders (customer) VALUES (?1)", [customer])?;
    let order = transaction.last_insert_rowid();
    let mut reminder = TaskSpec::new(vec![remind_at], Target::Handler(HandlerTarget::new("remind")));
    reminder.payload = Some(Json::from_value(&customer.into()));
    let (name, task) = (format!("remind-of-order-{order}"), serde_json::to_string(&reminder)?);
    transaction.execute("INSERT INTO outbox (name, task) VALUES (?1, ?2)", [name, task])?;
    transaction.commit()?;
    Ok(order)
}

/// Hands on what has been committed, and returns how much that was. To be called again and again. A task that is refused for
/// good keeps no other waiting: its row says why, in the column `refused`. Once the cause is gone, empty that, and it is handed on.
///
/// It has the connection to itself (`&mut`), because threads cannot share one.
pub async fn relay(database: &mut Connection, client: &Client) -> Result<usize, Error> {
    let (rows, mut submitted) = (pending_rows(database)?, 0);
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

/// Those that have waited longest. Their statement ends here: it cannot go from thread to thread.
fn pending_rows(database: &Connection) -> rusqlite::Result<Vec<(i64, String, String)>> {
    let mut statement =
        database.prepare("SELECT id, name, task FROM outbox WHERE refused IS NULL ORDER BY id LIMIT ?1")?;
    let rows = statement.query_map([BATCH_SIZE], |row| Ok((row.get(0)?, row.get(1)?, row.get(2)?)))?;
    rows.collect()
}

/// Hands one task on, or says why it is not taken as it is. After an error it may be taken later.
async fn submit(client: &Client, id: i64, name: String, task: &str) -> Result<Option<String>, client::Error> {
    let spec = match serde_json::from_str(task) {
        Ok(spec) => spec,
        Err(error) => return Ok(Some(error.to_string())),
    };
    let task = NamedTask { name: Some(name), state: None, decided_until: None, spec };
    match client.create_task(&task, Some(&format!("outbox-{id}"))).await {
        Ok(_) => Ok(None),
        // Handed on so long ago that the key is forgotten.
        Err(error) if error.code() == Some("task_exists") => Ok(None),
        // Whatever is wrong with it. A token that is not known (401) or a node that fails (500) is no fault of the task.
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
        async move { sender.send(customer).map_err(|_| "nobody listens any more".into()) }
    };
    let node = Node::builder().data("outbox-example").handler("remind", remind).start().await?;
    node.ready().await?;

    let mut database = open("outbox-example/shop.db")?;
    let (mut relay_database, client) = (open("outbox-example/shop.db")?, node.client());
    tokio::spawn(async move {
        loop {
            if let Err(error) = relay(&mut relay_database, &client).await {
                eprintln!("the relay goes on: {error}");
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    });
    println!("order {} is committed", place_order(&mut database, "Ann", Millis::from_secs(1))?);
    println!("{} is reminded", reminders.recv().await.ok_or("the node is gone")?);
    node.shutdown(Duration::from_secs(5)).await?;
    Ok(())
}
