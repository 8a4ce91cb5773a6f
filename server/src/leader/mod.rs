//! The components that work only on the leader. Each reads the tables and proposes conditional commands, so a new
//! leader continues where the last one stopped.

pub(crate) mod alerts;
pub(crate) mod background;
pub(crate) mod delayed;
pub(crate) mod leading;
pub(crate) mod observer;
pub(crate) mod prepare;
pub(crate) mod scheduler;
pub(crate) mod workflows;
pub(crate) mod zones;
