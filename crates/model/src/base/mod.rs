//! Basic types that everything else builds on: ids, time, JSON text, error codes and limits.

pub(crate) mod error;
pub(crate) mod ids;
pub mod json;
pub mod limits;
pub(crate) mod ratio;
pub mod text;
pub(crate) mod time;
