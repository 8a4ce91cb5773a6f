//! The parts of the simulator that run in a native build.

mod drive;
mod oracle;
mod real;
mod stored;
