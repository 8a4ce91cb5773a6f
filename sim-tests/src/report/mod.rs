//! Reports on a checked history: a summary as data, rendered as text, HTML or JUnit XML.

mod html;
mod node_lanes;
mod offences;
mod summary;
pub mod tasks;
mod text;
mod timeline;
mod work_lanes;

pub use campanile_definitions::junit::{Case, junit};
pub use html::html;
pub use summary::{FindingLine, Judgement, Outcomes, RunDetails, Summary};
pub use text::text;
