//! What the simulator sees inside a node, what it may break there, and what it wants to have seen.
//!
//! None of it is in a real build: there the macros expand to `false` and to nothing. That way the
//! simulated build runs the same node.

mod bounds;
#[cfg(madsim)]
mod bugs;
#[cfg(madsim)]
mod hooks;
mod marks;
mod named_enum;
mod rows;

pub use {bounds::Bound, marks::Mark, rows::*};
#[cfg(madsim)]
pub use {bugs::Bug, hooks::*};

/// Whether a sabotage is switched on. Always `false` in a real build.
#[cfg(not(madsim))]
#[macro_export]
macro_rules! planted {
    ($bug:ident) => {
        false
    };
}

/// Whether a sabotage is switched on.
#[cfg(madsim)]
#[macro_export]
macro_rules! planted {
    ($bug:ident) => {
        $crate::sim::is_planted($crate::sim::Bug::$bug)
    };
}

/// Counts that something rare has happened, or that it has if so. Nothing in a real build.
#[cfg(not(madsim))]
#[macro_export]
macro_rules! sometimes {
    ($mark:ident) => {};
    ($mark:ident, $so:expr) => {};
}

/// Counts that something rare has happened, or that it has if so.
#[cfg(madsim)]
#[macro_export]
macro_rules! sometimes {
    ($mark:ident) => {
        $crate::sim::mark($crate::sim::Mark::$mark)
    };
    ($mark:ident, $so:expr) => {
        if $so {
            $crate::sim::mark($crate::sim::Mark::$mark)
        }
    };
}

/// Tells the simulator of a row that is written, as a value of `sim::Row`. Nothing in a real build.
#[cfg(not(madsim))]
#[macro_export]
macro_rules! probe_row {
    ($row:ident, $value:expr) => {};
}

/// Tells the simulator of a row that is written, as a value of `sim::Row`. Details are made only where they are judged.
#[cfg(madsim)]
#[macro_export]
macro_rules! probe_row {
    (Detail, $value:expr) => {
        if $crate::sim::wants_details() {
            $crate::sim::wrote($crate::sim::Row::Detail($value))
        }
    };
    ($row:ident, $value:expr) => {
        $crate::sim::wrote($crate::sim::Row::$row($value))
    };
}

/// Tells the simulator how full something bounded is, by name, with its limit. Nothing in a real build.
#[cfg(not(madsim))]
#[macro_export]
macro_rules! probe_fill {
    ($name:expr, $most:expr, $limit:expr) => {};
}

/// Tells the simulator how full something bounded is, by name, with its limit.
#[cfg(madsim)]
#[macro_export]
macro_rules! probe_fill {
    ($name:expr, $most:expr, $limit:expr) => {
        $crate::sim::filled($name, $most, $limit)
    };
}

/// Tells the simulator of a lease that a leader gives, as the fields of a `sim::Grant`. Nothing in a real build.
#[cfg(not(madsim))]
#[macro_export]
macro_rules! granted {
    ($($field:ident: $value:expr),+ $(,)?) => {};
}

/// Tells the simulator of a lease that a leader gives, as the fields of a `sim::Grant`.
#[cfg(madsim)]
#[macro_export]
macro_rules! granted {
    ($($field:ident: $value:expr),+ $(,)?) => {
        $crate::sim::granted($crate::sim::Grant { $($field: $value),+ })
    };
}

/// A bound: its constant, or what this simulation has drawn in its place. The constant in a real build.
#[cfg(not(madsim))]
#[macro_export]
macro_rules! knob {
    ($bound:ident, $usual:expr) => {
        $usual
    };
}

/// A bound: its constant, or what this simulation has drawn in its place. It is the same on all nodes and for the whole
/// simulation, so `apply` may use it.
#[cfg(madsim)]
#[macro_export]
macro_rules! knob {
    ($bound:ident, $usual:expr) => {
        $crate::sim::bound($crate::sim::Bound::$bound, $usual)
    };
}
