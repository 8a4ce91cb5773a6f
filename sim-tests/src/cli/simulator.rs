//! The command line's only entry into the simulator, which exists only in builds with `--cfg madsim`.

use anyhow::Result;
use serde::{Deserialize, Serialize};

use crate::job::{CostWorkload, Measurement, SimJob, SimResult};

/// The name and description of a planted bug or a coverage mark.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogEntry {
    pub name: String,
    pub about: String,
}

#[cfg(madsim)]
mod bound {
    use campanile_seam::sim::{Bug, Mark};

    use super::*;

    pub fn simulate(order: &SimJob) -> Result<SimResult> {
        Ok(crate::world::simulate(order))
    }

    pub fn measure(workload: CostWorkload) -> Result<Measurement> {
        crate::world::cost::measure(workload)
    }

    pub fn planted() -> Result<Vec<CatalogEntry>> {
        Ok(Bug::ALL.iter().map(|bug| CatalogEntry { name: bug.name().into(), about: bug.about().into() }).collect())
    }

    pub fn marks() -> Result<Vec<CatalogEntry>> {
        Ok(Mark::ALL.iter().map(|mark| CatalogEntry { name: mark.name().into(), about: mark.about().into() }).collect())
    }
}

#[cfg(not(madsim))]
mod bound {
    use super::*;

    pub const NO_SIMULATOR: &str = "this build has no simulator: run `make sim-build` and use the program it prints, or pass that program \
         with --simulator";

    pub fn simulate(_order: &SimJob) -> Result<SimResult> {
        anyhow::bail!(NO_SIMULATOR)
    }

    pub fn measure(_workload: CostWorkload) -> Result<Measurement> {
        anyhow::bail!(NO_SIMULATOR)
    }

    pub fn planted() -> Result<Vec<CatalogEntry>> {
        anyhow::bail!(NO_SIMULATOR)
    }

    pub fn marks() -> Result<Vec<CatalogEntry>> {
        anyhow::bail!(NO_SIMULATOR)
    }
}

pub use bound::*;

/// Fails if this build has no simulator.
pub fn check_present() -> Result<()> {
    marks().map(drop)
}
