//! Checks that the cluster recovers: after the faults end, the healed nodes converge on one leader and equal states,
//! with no work outstanding.
//!
//! The converged cluster must also answer the read of its final state, on which other checkers depend.

use super::index::Facts;
use super::report::Report;
use crate::history::{FinalRead, Source};
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let Some(healed) = facts.healed else {
        return Finding::NotApplicable { needs: "the end of the faults" };
    };
    let mut report = Report::new("liveness");
    let end = facts.history.end();
    let converged = facts.converged.is_some_and(|converged| converged >= healed);
    report.check(converged, end, || {
        "the healed nodes did not converge on one leader and equal states with no work outstanding".to_owned()
    });
    // With real processes, the driver decides whether to read the final state.
    if converged && facts.history.header.source == Source::Simulated {
        let why = match facts.final_read {
            Some((_, FinalRead::Complete)) => None,
            Some((_, FinalRead::Failed { error })) => Some(error.as_str()),
            Some((_, FinalRead::Begun)) | None => Some("the read was never started or never finished"),
        };
        report.check(why.is_none(), end, || {
            format!("cannot read the final state of the converged cluster: {}", why.unwrap_or_default())
        });
    }
    report.finish()
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use crate::history::{Event, FinalRead};
    use campanile_model::NodeId;

    const NAME: &str = "liveness";

    fn final_read(script: Script, read: FinalRead) -> Script {
        script.event(Event::FinalState { node: NodeId(1), read })
    }

    #[test]
    fn healed_cluster_converges_and_serves_its_final_state() {
        let healed = || Script::new().at(1_000).healed();
        refuses(NAME, healed());
        refuses(NAME, Script::new().converged().at(1_000).healed());
        let converged = || healed().at(2_000).converged();
        accepts(NAME, final_read(converged(), FinalRead::Complete));
        refuses(NAME, converged());
        let failed = || FinalRead::Failed { error: "connection refused".into() };
        refuses(NAME, final_read(converged(), failed()));
        accepts(NAME, final_read(final_read(converged(), failed()), FinalRead::Complete));
        accepts(NAME, Script::new().real().at(1_000).healed().at(2_000).converged());
    }
}
