//! The parts of the simulator that run in a native build.

mod commands;
mod oracle;
mod real;
mod stored;
