//! Retries of release 0.5 and earlier, which mark the descendants of the steps in `from` only after keeping results.

use crate::apply::workflows::driver::Driver;

impl Driver<'_, '_> {
    /// Marks a step as repeated if this need of it is. A join can end a repeated step while results are still kept.
    pub fn legacy_repeat_with_need(&mut self, step: u32, need: u32) {
        if let Some((source, carrying)) = self.run.retry.as_mut().zip(self.run.carrying.as_mut())
            && source.from.contains(need)
        {
            source.from.insert(step);
            carrying.repeated.insert(step);
        }
    }
}
