//! Campanile's shared data types: ids, tasks, runs, commands and their replies, limits and error codes.
//!
//! Apart from test fixtures, nothing in this crate reads a clock, generates a random number or does I/O. Types know
//! their encoding ([`codec`]), but not how they are stored or sent.

mod access;
pub mod api;
pub mod codec;
mod command;
mod deprecated;
mod error;
#[cfg(feature = "fixtures")]
pub mod fixtures;
mod flow;
mod ids;
pub mod json;
mod level;
pub mod limits;
mod namespace;
#[cfg(feature = "openapi")]
mod openapi;
mod parts;
mod ratio;
mod run;
mod schedule;
pub mod secrets;
mod state;
mod target;
mod task;
pub mod templates;
pub mod text;
mod time;
mod work;

pub use access::*;
pub use command::*;
#[doc(hidden)]
pub use deprecated::*;
pub use error::{Code, Rejection, with_causes};
pub use flow::*;
pub use ids::{LogPosition, NodeId, OccurrenceId, Origin, ParseIdError, Partition, RunId, ShardId, TaskId, Token};
pub use json::Json;
pub use level::Level;
pub use namespace::*;
pub use parts::{Broadcast, FanOut, PARTS_AT_ONCE, Part, Parts};
pub use ratio::Ratio;
pub use run::*;
pub use schedule::{Dst, Schedule};
pub use state::*;
pub use target::*;
pub use task::*;
pub use time::{Millis, ParseTimeError, Timestamp};
pub use work::*;
