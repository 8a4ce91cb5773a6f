//! The rules of retries that began at an earlier feature level. Their log entries must replay to the same bytes.

mod level_16;
mod level_17;
mod level_18;
