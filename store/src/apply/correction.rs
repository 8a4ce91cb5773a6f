//! How stored times change when log time is set back.

use campanile_model::Timestamp;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Correction {
    /// The log's time before the repair.
    pub wrong: Timestamp,
    pub now: Timestamp,
}

impl Correction {
    /// Corrects the time of something that has happened.
    pub fn clamp(self, at: &mut Timestamp) {
        *at = (*at).min(self.now);
    }

    /// Returns the end of a wait that began at `start`. One that began by the wrong clock begins again now.
    pub fn restart(self, end: Timestamp, start: Timestamp) -> Timestamp {
        if end > self.now { end.saturating_sub(start.since(self.now)).max(self.now) } else { end }
    }

    /// Corrects the end of a wait whose start is not stored. It keeps the time that it had left.
    pub fn shift(self, end: &mut Timestamp) {
        *end = self.restart(*end, self.wrong);
    }
}
