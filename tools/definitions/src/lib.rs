//! Reads definition files: tasks, queues, calendars and the other kinds, in YAML, JSON or TOML.
//!
//! `campanile apply` and `campanile-sim` both read through this crate, so they accept the same files, and both write
//! the results of their tests through it. It is no API for other programs.

pub mod checks;
pub mod crontab;
pub mod documents;
mod error;
mod faults;
pub mod files;
pub mod ical;
pub mod junit;
mod parse;
mod resources;
mod validate;

pub use error::{Error, sanitize};
pub use faults::Faults;
pub use parse::{Defined, Definitions, ICAL_FIELDS, Queue, now, to_object};
pub use resources::{Kind, Resource, Resources};
