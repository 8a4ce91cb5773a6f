//! Reads what chains of runs have recorded about their work. `apply`, which retries, and the service, which shows the
//! plan of a retry, share these reads. Nothing here writes.

mod effects;
mod jobs;
mod journals;
mod reader;
mod records;
mod retries;
mod unsettled;

pub use effects::Replaced;
pub use jobs::EarlierPart;
pub(crate) use jobs::part_name;
pub use reader::Chains;
pub(crate) use records::NEXT_RUN;
pub use records::Recorded;
