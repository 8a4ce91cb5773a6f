//! Reads storage format 1, which the first release wrote. Nothing here may change.
//!
//! That release rarely flushed its state, so most of it may be only in the log. Its state becomes one at feature level
//! 1, where its entries mean what they meant then.

mod entry;
mod state;

pub use entry::decode_entry;
pub use state::convert_state;
