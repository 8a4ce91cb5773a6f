//! Tests of the simulator's tools that run in a native build.

mod commands;
mod oracle;
mod real;
mod stored;
