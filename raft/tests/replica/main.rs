//! Replicas in this process, used through the public interface of the crate.

mod cluster;
mod common;
mod membership;
mod safety;
