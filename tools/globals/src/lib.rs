//! The global allocator and the log of the `campanile` binary. Every request passes through them, so a release optimises
//! this crate, and not the command line.

pub mod allocator;
pub mod log;
