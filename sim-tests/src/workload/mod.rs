//! What drives a cluster and watches it, the same over simulated nodes and real ones: the plan that a seed draws, clients,
//! operators, the receiver's answers, the recorder, the reading of the final state.
//!
//! Nothing here knows what a node is made of or what breaks it: that is `world` and `real`.

pub mod auth;
pub mod clients;
pub mod final_state;
pub mod generate;
pub mod namespace_churn;
pub mod operators;
mod pages;
pub mod receiver;
mod receiver_responses;
pub mod recorder;
pub mod workers;
