//! Operations on brokers and sources.

use campanile_model::api::{BrokerView, SourceView, Written};
use campanile_model::{
    BrokerSpec, Code, Command, EventAction, EventStep, LogPosition, Reply, SourceRead, SourceRow, SourceSpec,
};

use super::{Consistency, Principal, Service, ServiceError, ServiceResult, check_namespace, op};
use crate::definition::{check_broker, check_source};
use crate::error::unexpected_reply;

fn set_source(namespace: String, name: &str, source: Option<SourceSpec>) -> Command {
    Command::EventAction { namespace, action: Box::new(EventAction::SetSource { name: name.to_owned(), source }) }
}

impl Service {
    /// Lists the brokers by name.
    pub async fn list_brokers(&self, by: &Principal) -> ServiceResult<Vec<BrokerView>> {
        self.authorize(&op::LIST_BROKERS, by, None).await?;
        self.barrier(Consistency::Linearizable).await?;
        Ok(self.view().all_named(None)?.into_iter().map(|(_, name, broker)| BrokerView::new(name, broker)).collect())
    }

    pub async fn get_broker(&self, by: &Principal, name: String) -> ServiceResult<BrokerView> {
        self.authorize(&op::GET_BROKER, by, None).await?;
        self.barrier(Consistency::Linearizable).await?;
        match self.view().named("", &name)? {
            Some(broker) => Ok(BrokerView::new(name, broker)),
            None => Err(ServiceError::new(Code::BrokerNotFound, format!("there is no broker {name:?}"))),
        }
    }

    /// Creates or replaces a broker. Nothing connects to it until a source or a run needs it.
    pub async fn put_broker(&self, by: &Principal, name: String, broker: BrokerSpec) -> ServiceResult<Written> {
        self.authorize(&op::PUT_BROKER, by, None).await?;
        check_broker(&name, &broker)?;
        self.store(by, Command::SetBroker { name: name.clone(), broker: Some(Box::new(broker)) }, name).await
    }

    pub async fn delete_broker(&self, by: &Principal, name: String) -> ServiceResult<()> {
        self.authorize(&op::DELETE_BROKER, by, None).await?;
        self.write(by, Command::SetBroker { name, broker: None }).await.map(drop)
    }

    /// Lists a namespace's sources by name.
    pub async fn list_sources(&self, by: &Principal, namespace: &str) -> ServiceResult<Vec<SourceView>> {
        self.authorize(&op::LIST_SOURCES, by, Some(namespace)).await?;
        self.source_views(namespace).await
    }

    pub async fn get_source(&self, by: &Principal, namespace: &str, name: &str) -> ServiceResult<SourceView> {
        self.authorize(&op::GET_SOURCE, by, Some(namespace)).await?;
        let source = self.source_views(namespace).await?.into_iter().find(|source| source.name == name);
        source.ok_or_else(|| ServiceError::new(Code::SourceNotFound, format!("there is no source {name:?}")))
    }

    async fn source_views(&self, namespace: &str) -> ServiceResult<Vec<SourceView>> {
        self.barrier(Consistency::Linearizable).await?;
        let view = self.view();
        check_namespace(&view, namespace)?;
        let shards = view.shards()?.shards;
        let source = |(_, name, row): (_, _, SourceRow)| {
            let holder = shards[usize::from(row.shard().0)];
            SourceView::new(name, row, holder)
        };
        Ok(view.all_named(Some(namespace))?.into_iter().map(source).collect())
    }

    pub async fn put_source(
        &self,
        by: &Principal,
        namespace: String,
        name: String,
        source: SourceSpec,
    ) -> ServiceResult<Written> {
        self.authorize(&op::PUT_SOURCE, by, Some(&namespace)).await?;
        check_source(&name, &source)?;
        self.store(by, set_source(namespace, &name, Some(source)), name).await
    }

    pub async fn delete_source(&self, by: &Principal, namespace: String, name: String) -> ServiceResult<()> {
        self.authorize(&op::DELETE_SOURCE, by, Some(&namespace)).await?;
        self.write(by, set_source(namespace, &name, None)).await.map(drop)
    }

    /// Commits what this node has read from a source, and returns the source's new revision.
    pub async fn record_read(&self, namespace: String, read: SourceRead) -> ServiceResult<LogPosition> {
        let command = Command::EventStep { namespace, step: Box::new(EventStep::Read(read)) };
        match self.write(&Principal::cluster(), command).await? {
            Reply::Revision(revision) => Ok(revision),
            other => Err(unexpected_reply(&other, "a source's messages")),
        }
    }
}
