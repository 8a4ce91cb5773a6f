//! The simulator's hooks into a node: probes, planted bugs, coverage marks and randomized bounds.
//!
//! In a real build the macros expand to `false`, to the bound's constant, or to nothing. Both builds therefore run the
//! same node.

mod bounds;
#[cfg(madsim)]
mod bugs;
mod counting;
#[cfg(madsim)]
mod hooks;
mod marks;
mod named_enum;
mod rows;

pub use {bounds::Bound, counting::*, marks::Mark, rows::*};
#[cfg(madsim)]
pub use {bugs::Bug, hooks::*};

/// Returns whether a planted bug is enabled. Always `false` in a real build.
#[cfg(not(madsim))]
#[macro_export]
macro_rules! planted {
    ($bug:ident) => {
        false
    };
}

/// Returns whether a planted bug is enabled.
#[cfg(madsim)]
#[macro_export]
macro_rules! planted {
    ($bug:ident) => {
        $crate::sim::is_planted($crate::sim::Bug::$bug)
    };
}

/// Counts a coverage mark, optionally only if a condition holds. Does nothing in a real build.
#[cfg(not(madsim))]
#[macro_export]
macro_rules! sometimes {
    ($mark:ident) => {};
    ($mark:ident, $condition:expr) => {};
}

/// Counts a coverage mark, optionally only if a condition holds.
#[cfg(madsim)]
#[macro_export]
macro_rules! sometimes {
    ($mark:ident) => {
        $crate::sim::mark($crate::sim::Mark::$mark)
    };
    ($mark:ident, $condition:expr) => {
        if $condition {
            $crate::sim::mark($crate::sim::Mark::$mark)
        }
    };
}

/// Reports a written row to the simulator, as a variant of `sim::Row`. Does nothing in a real build.
#[cfg(not(madsim))]
#[macro_export]
macro_rules! probe_row {
    ($row:ident, $value:expr) => {};
}

/// Reports a written row to the simulator, as a variant of `sim::Row`. A `Detail` is only built the first time that any
/// node applies its entry.
#[cfg(madsim)]
#[macro_export]
macro_rules! probe_row {
    (Detail, $value:expr) => {
        if $crate::sim::wants_details() {
            $crate::sim::uncounted(|| $crate::sim::record_row($crate::sim::Row::Detail($value)))
        }
    };
    ($row:ident, $value:expr) => {
        $crate::sim::uncounted(|| $crate::sim::record_row($crate::sim::Row::$row($value)))
    };
}

/// Reports the size and the limit of a named, bounded structure to the simulator. Does nothing in a real build.
#[cfg(not(madsim))]
#[macro_export]
macro_rules! probe_fill {
    ($name:expr, $size:expr, $limit:expr) => {};
}

/// Reports the size and the limit of a named, bounded structure to the simulator.
#[cfg(madsim)]
#[macro_export]
macro_rules! probe_fill {
    ($name:expr, $size:expr, $limit:expr) => {
        $crate::sim::uncounted(|| $crate::sim::record_fill($name, $size, $limit))
    };
}

/// Reports a lease that a leader grants to the simulator, as the fields of a `sim::Grant`. Does nothing in a real
/// build.
#[cfg(not(madsim))]
#[macro_export]
macro_rules! granted {
    ($($field:ident: $value:expr),+ $(,)?) => {};
}

/// Reports a lease that a leader grants to the simulator, as the fields of a `sim::Grant`.
#[cfg(madsim)]
#[macro_export]
macro_rules! granted {
    ($($field:ident: $value:expr),+ $(,)?) => {
        $crate::sim::record_grant($crate::sim::Grant { $($field: $value),+ })
    };
}

/// Returns a bound's value. In a real build that is always the given constant; a simulation may replace it with a small
/// one.
#[cfg(not(madsim))]
#[macro_export]
macro_rules! knob {
    ($bound:ident, $default:expr) => {
        $default
    };
}

/// Returns a bound's value: the given constant, or the value that this simulation chose instead. The value is the same
/// on all nodes and for the whole simulation, so `apply` may use it.
#[cfg(madsim)]
#[macro_export]
macro_rules! knob {
    ($bound:ident, $default:expr) => {
        $crate::sim::bound($crate::sim::Bound::$bound, $default)
    };
}
