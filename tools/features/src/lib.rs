//! This crate has no code. Its manifest asks for the features that only tests and the simulator turn on.
//!
//! Cargo compiles a dependency again for each set of features. A command that selects this crate and `campanile-cli`
//! gets the same features as the whole workspace, so the demo and the tests share one build. A release leaves it out.
