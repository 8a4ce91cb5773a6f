//! Outbound HTTP connections, for webhooks and the keys of identity providers: proxies, TLS and the network policy.

pub(crate) mod config;
pub(crate) mod connect;
pub(crate) mod network_policy;
mod refusal;
mod smtp;
mod unreachable;

pub use config::{Egress, Proxies, ReceiverTls};
pub(crate) use connect::{Connector, root_cause};
pub use network_policy::{DENIED as DENIED_NETWORKS, NetworkPolicy, Networks, parse_network};
pub(crate) use refusal::{Refusal, Refusals};
pub(crate) use smtp::{Login, LoginPause, Mail, MailServer};
