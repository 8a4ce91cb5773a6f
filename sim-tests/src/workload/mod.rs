//! Workloads that drive and observe a cluster: plan generation, clients, operators, workers, the webhook receiver, the
//! history recorder and the read of the final state. Simulated and real clusters share them.
//!
//! Nothing here may depend on how a node is built or how faults are injected; that belongs to `world` and `real`.

pub mod auth;
pub mod calendars;
pub mod clients;
pub mod definitions;
pub mod events;
pub mod final_state;
pub mod generate;
pub mod in_process;
pub mod jobs;
pub mod machines;
pub mod namespace_churn;
mod nodes;
pub mod operators;
mod pages;
mod plain_worker;
pub mod receiver;
mod receiver_responses;
pub mod recorder;
pub mod recovery;
pub mod restore;
#[cfg(madsim)]
pub mod rules;
pub mod unfired;
pub mod workers;
pub mod workflows;
