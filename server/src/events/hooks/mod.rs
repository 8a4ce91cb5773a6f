//! Turns the requests to hooks into events. Their senders have no tokens, so nothing is parsed, and no memory is spent
//! without a bound, before the signature holds.

pub mod budget;
pub mod delivery;
pub mod signature;
mod truncate;
