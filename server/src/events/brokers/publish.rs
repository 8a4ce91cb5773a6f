//! Publishes the payloads of runs, over one connection for each broker.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use campanile_model::{BrokerSpec, EventFormat, PublishTarget};
use campanile_seam::broker::{Call, Connector, Message, Publisher};
use futures::FutureExt;
use futures::future::Shared;

use super::{usable_broker, with_timeout};
use crate::events::cloudevents;
use crate::service::{LocalRun, Service};

/// A connection that is being made, or its result.
type Connection = Shared<Call<'static, Arc<dyn Publisher>>>;

pub struct Publishers {
    service: Service,
    connector: Arc<dyn Connector>,
    /// By the broker's name, each with the settings that it was made from.
    connections: Mutex<BTreeMap<String, (BrokerSpec, Connection)>>,
}

impl Publishers {
    pub fn new(service: Service, connector: Arc<dyn Connector>) -> Self {
        Self { service, connector, connections: Mutex::default() }
    }

    /// Sends a run's message. The future ends when the broker has confirmed it.
    pub fn publish(&self, namespace: &str, claimed: &LocalRun, target: &PublishTarget) -> Call<'static, ()> {
        let connection = usable_broker(&self.service, namespace, &target.broker)
            .map(|broker| self.connection(&target.broker, broker));
        let run = &claimed.run;
        let cluster = self.service.replica.cluster_id();
        // A run from below level 17 may have published under its plain id already.
        let id = match cluster.filter(|_| run.details.has_tagged_id) {
            Some(cluster) => format!("{}_{}", run.work_id(), cluster.tag()),
            None => run.work_id().to_string(),
        };
        let message = message_of(id, namespace, claimed, target);
        let target = target.clone();
        Box::pin(async move {
            let publishing = async { connection?.await?.publish(&target, message).await };
            publishing.await.map_err(|error| format!("cannot publish to broker {:?}: {error}", target.broker))
        })
    }

    fn connection(&self, name: &str, broker: BrokerSpec) -> Connection {
        let mut connections = self.connections.lock().unwrap_or_else(PoisonError::into_inner);
        let is_open = |connection: &Connection| {
            connection.peek().is_none_or(|made| made.as_ref().is_ok_and(|made| !made.is_closed()))
        };
        if let Some((_, connection)) =
            connections.get(name).filter(|(made_from, connection)| *made_from == broker && is_open(connection))
        {
            return connection.clone();
        }
        let view = self.service.view();
        connections.retain(|name, _| !matches!(view.named::<BrokerSpec>("", name), Ok(None)));
        let connection = with_timeout(self.connector.connect(broker.clone())).boxed().shared();
        connections.insert(name.to_owned(), (broker, connection.clone()));
        connection
    }
}

fn message_of(id: String, namespace: &str, claimed: &LocalRun, target: &PublishTarget) -> Message {
    let run = &claimed.run;
    let payload = claimed.payload.as_ref();
    let (content_type, body) = if target.format == EventFormat::Cloudevents {
        (cloudevents::STRUCTURED, cloudevents::of_run(run, namespace, &claimed.task, &id, payload))
    } else {
        ("application/json", payload.map_or("null", |payload| payload.as_str()).into())
    };
    let own = [
        ("campanile-task", claimed.task.clone()),
        ("campanile-run-id", run.id.to_string()),
        ("campanile-scheduled-at", run.scheduled_for().to_string()),
    ];
    let trace = run.trace().map(|(parent, _)| ("traceparent", parent.to_owned()));
    let headers = own.into_iter().chain(trace).map(|(name, value)| (name.to_owned(), value)).collect();
    Message {
        id: Some(id),
        topic: target.topic.clone(),
        content_type: Some(content_type.to_owned()),
        headers,
        body,
        ..Message::default()
    }
}
