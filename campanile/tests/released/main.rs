//! The examples and tests that were released with this crate and with `campanile-client`, unchanged. If one no longer
//! compiles or passes, so does a user's program: change the crates, never these files.
#![allow(deprecated, clippy::all, reason = "released programs cannot follow later advice")]

mod earlier;

#[path = "../../../tests/compat/330acc1/rust/client/tests/sdk/calls.rs"]
mod calls;
#[path = "../../../tests/compat/330acc1/rust/client/tests/sdk/node.rs"]
mod node;
#[path = "../../../tests/compat/330acc1/rust/client/tests/sdk/queue.rs"]
mod queue;
#[path = "../../../tests/compat/330acc1/rust/client/tests/sdk/worker.rs"]
mod worker;

#[allow(dead_code, reason = "compiled, not run")]
#[path = "../../../tests/compat/330acc1/rust/client/examples/conformance.rs"]
mod conformance;

#[path = "../../../tests/compat/330acc1/rust/campanile/tests/embedded/node.rs"]
mod embedded_node;
#[path = "../../../tests/compat/330acc1/rust/campanile/tests/embedded/schedules.rs"]
mod embedded_schedules;
#[path = "../../../tests/compat/330acc1/rust/campanile/tests/embedded/workflows.rs"]
mod embedded_workflows;

#[path = "../../../tests/compat/2f2ea2f/rust/program.rs"]
mod release_0_4;

#[path = "../../../tests/compat/e1d1429/rust/tests/app.rs"]
mod app;
#[path = "../../../tests/compat/e1d1429/rust/tests/faults.rs"]
mod faults;
#[path = "../../../tests/compat/e1d1429/rust/tests/functions.rs"]
mod functions;
#[path = "../../../tests/compat/e1d1429/rust/tests/support.rs"]
mod support;

#[allow(dead_code, reason = "compiled, not run")]
#[path = "../../../tests/compat/e1d1429/rust/examples/app.rs"]
mod app_example;
#[allow(dead_code, reason = "compiled, not run")]
#[path = "../../../tests/compat/e1d1429/rust/examples/conformance/main.rs"]
mod conformance_0_5;
