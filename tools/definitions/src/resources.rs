//! The kinds of definitions that connect a namespace with other systems: brokers, sources, hooks and alert rules.

use std::collections::BTreeMap;

use campanile_client::Client;
use campanile_model::api::Warning;
use campanile_model::{AlertSpec, BrokerSpec, HookSpec, Labels, SourceSpec};
use serde::Serialize;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    Task,
    Queue,
    Calendar,
    Broker,
    Source,
    Hook,
    Alert,
}

impl Kind {
    pub const ALL: [Self; 7] =
        [Self::Task, Self::Queue, Self::Calendar, Self::Broker, Self::Source, Self::Hook, Self::Alert];
}

impl std::fmt::Display for Kind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

/// Resources by their kinds and names.
pub type Resources<T = Resource> = BTreeMap<(Kind, String), T>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum Resource {
    Broker(Box<BrokerSpec>),
    Source(SourceSpec),
    Hook(HookSpec),
    Alert(Box<AlertSpec>),
}

impl Resource {
    pub fn labels(&self) -> &Labels {
        match self {
            Self::Broker(broker) => &broker.labels,
            Self::Source(source) => &source.labels,
            Self::Hook(hook) => &hook.labels,
            Self::Alert(alert) => &alert.labels,
        }
    }

    pub fn labels_mut(&mut self) -> &mut Labels {
        match self {
            Self::Broker(broker) => &mut broker.labels,
            Self::Source(source) => &mut source.labels,
            Self::Hook(hook) => &mut hook.labels,
            Self::Alert(alert) => &mut alert.labels,
        }
    }

    pub async fn put(&self, client: &Client, name: &str) -> campanile_client::Result<Vec<Warning>> {
        match self {
            Self::Broker(broker) => client.put_broker(name, broker).await,
            Self::Source(source) => client.put_source(name, source).await,
            Self::Hook(hook) => client.put_hook(name, hook).await,
            Self::Alert(alert) => client.put_alert(name, alert).await,
        }
        .map(|written| written.warnings)
    }
}
