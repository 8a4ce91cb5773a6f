//! Turns the requests to hooks into events. Their senders have no tokens, so nothing is parsed, and no memory is spent
//! without a bound, before the signature holds. The one exception is Slack's small `ssl_check`, which makes no event.

pub mod budget;
pub mod delivery;
pub mod signature;
pub mod ssl_check;
mod truncate;
