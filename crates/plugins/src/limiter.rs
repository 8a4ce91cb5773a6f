//! Bounds a call's memory and tables. Growing past a bound traps, so that the error can name the limit.
//!
//! wasmi's own limiter also traps when a growth merely needs the next slice of fuel.

use campanile_model::limits;
use wasmi::ResourceLimiter;
use wasmi::errors::LimiterError;

pub struct Limiter {
    pub memory_bytes: usize,
}

fn allow(desired: usize, limit: usize) -> Result<bool, LimiterError> {
    if desired > limit { Err(LimiterError::ResourceLimiterDeniedAllocation) } else { Ok(true) }
}

impl ResourceLimiter for Limiter {
    fn memory_growing(&mut self, _: usize, desired: usize, _: Option<usize>) -> Result<bool, LimiterError> {
        allow(desired, self.memory_bytes)
    }

    fn table_growing(&mut self, _: usize, desired: usize, _: Option<usize>) -> Result<bool, LimiterError> {
        allow(desired, limits::PLUGIN_TABLE_ELEMENTS)
    }

    fn instances(&self) -> usize {
        1
    }

    fn tables(&self) -> usize {
        limits::PLUGIN_TABLES
    }

    fn memories(&self) -> usize {
        1
    }
}
