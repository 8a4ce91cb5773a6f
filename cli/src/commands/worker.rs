//! The `worker` command. Workers register themselves with their first claim.

mod agent;
pub(super) mod programs;

use campanile_client::Client;
use campanile_model::WorkerOrder;
use campanile_model::api::{Page, WorkerView};
use clap::Subcommand;

use super::failure::Failure;
use super::output::{Output, json_name, or_dash, pairs, table};

#[derive(Debug, Subcommand)]
pub enum Worker {
    /// Run an agent: a worker that starts a program on this machine for each job
    #[command(after_help = super::examples::WORKER_RUN)]
    Run(Box<agent::Agent>),
    /// List the machines, and the other workers seen in the last day
    List,
    /// Stop giving runs to a worker until it is resumed
    Pause {
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// Stop giving runs to a worker, and tell it to exit after its current runs
    Drain {
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// Let a paused or drained worker claim again
    Resume {
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// Forget a worker that is lost or has signed off, so that broadcasts and alerts no longer name it
    Forget {
        #[arg(value_name = "NAME")]
        name: String,
    },
}

impl Worker {
    pub async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let (name, mode) = match self {
            Self::Run(agent) => return agent.run(client).await,
            Self::List => return output.print(&list_all(client).await?, |all| describe(&all.items)),
            Self::Forget { name } => {
                client.forget_worker(&name).await?;
                return output.print(&serde_json::json!({"forgotten": name}), |_| format!("forgot worker {name:?}"));
            }
            Self::Pause { name } => (name, WorkerOrder::Pause),
            Self::Drain { name } => (name, WorkerOrder::Drain),
            Self::Resume { name } => (name, WorkerOrder::Work),
        };
        let worker = client.order_worker(&name, mode).await?;
        output.print(&worker, |worker| describe(std::slice::from_ref(worker)))
    }
}

async fn list_all(client: &Client) -> campanile_client::Result<Page<WorkerView>> {
    let mut all = client.list_workers(None).await?;
    while let Some(token) = all.next_page_token.take() {
        let next = client.list_workers(Some(&token)).await?;
        all.items.extend(next.items);
        all.next_page_token = next.next_page_token;
    }
    Ok(all)
}

fn describe(workers: &[WorkerView]) -> String {
    let rows = workers.iter().map(|worker| {
        let machine = worker.machine.as_ref();
        let notes = [
            machine.filter(|it| it.running > 0).map(|it| format!("{} running", it.running)),
            worker.busy.as_ref().map(|reason| format!("no room: {reason}")),
            machine.filter(|it| it.duplicate).map(|_| "several agents have this name".to_owned()),
        ];
        let has_signed_off = machine.is_some_and(|it| it.signed_off_at.is_some());
        vec![
            worker.name.clone(),
            if has_signed_off { "signed_off".into() } else { json_name(worker.state) },
            json_name(worker.order),
            worker.heard_at.to_string(),
            or_dash(worker.capacity),
            or_dash(worker.version.as_ref()),
            or_dash((!worker.queues.is_empty()).then(|| worker.queues.join(", "))),
            pairs(&worker.labels, "="),
            notes.into_iter().flatten().collect::<Vec<_>>().join("; "),
        ]
    });
    table(&["NAME", "STATE", "ORDER", "LAST HEARD", "CAPACITY", "VERSION", "QUEUES", "LABELS", ""], rows)
}

#[cfg(test)]
mod tests {
    use campanile_model::codec::Trailing;
    use campanile_model::{
        AboutWorker, EXCLUDED_NODES_LABEL, EXEC_QUEUE, NodeId, Timestamp, WorkerState, node_labels, node_worker,
    };

    use super::*;

    #[test]
    fn node_is_listed_with_its_queues_and_labels() {
        let now = Timestamp::from_millis(0);
        let mut labels = node_labels(NodeId(1));
        for (key, value) in [("zone", "eu"), (EXCLUDED_NODES_LABEL, "1,2")] {
            labels.insert(key.into(), value.into());
        }
        let row = WorkerState {
            since: now,
            heard_at: now,
            about: AboutWorker { labels, queues: vec![EXEC_QUEUE.into()], ..AboutWorker::default() },
            order: WorkerOrder::Work,
            claims: Vec::new(),
            machine: Default::default(),
            next_claim: 0,
            spares_backups: Default::default(),
            lost_after: Trailing(None),
            weak_after: Trailing(None),
            other_queues: Trailing(None),
        };
        let text = describe(&[WorkerView::new(node_worker(NodeId(1)), row, now)]);
        assert!(text.ends_with("  @exec   node=1, zone=eu\n"), "{text}");
    }
}
