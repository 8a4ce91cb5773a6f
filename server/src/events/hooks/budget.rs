//! Bounds the memory of the bodies that a node's hooks hold. Bytes count as they arrive, so a sender that only declares
//! a large body takes nothing.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use campanile_model::{Code, Rejection, limits};

/// A body's first bytes are not counted, so that large bodies cannot keep small ones out.
const FREE_BYTES: usize = 16 << 10;

/// The counted bytes of each hook.
#[derive(Default)]
pub struct Budget(Mutex<BTreeMap<String, usize>>);

/// A request's body. Dropping it returns its bytes to the budget.
pub struct Body<'b> {
    pub bytes: Vec<u8>,
    budget: &'b Budget,
    hook: String,
    counted: usize,
}

impl Budget {
    fn usage(&self) -> MutexGuard<'_, BTreeMap<String, usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn body(&self, namespace: &str, hook: &str) -> Body<'_> {
        Body { bytes: Vec::new(), budget: self, hook: format!("{namespace} {hook}"), counted: 0 }
    }
}

impl Body<'_> {
    pub fn push(&mut self, chunk: &[u8]) -> Result<(), Rejection> {
        let length = self.bytes.len() + chunk.len();
        let max = limits::HOOK_BODY_BYTES;
        if length > max {
            return Err(Rejection::new(Code::BodyTooLarge, format!("the body is larger than {max} bytes")));
        }
        let added = length.saturating_sub(FREE_BYTES) - self.counted;
        if added > 0 {
            let mut usage = self.budget.usage();
            let all = limits::HOOK_BODIES_BYTES;
            let own = usage.get(&self.hook).copied().unwrap_or_default() + added;
            if own > all / 2 || usage.values().sum::<usize>() + added > all {
                return Err(Rejection::new(Code::Overloaded, "this node's hooks are receiving too many large bodies"));
            }
            usage.insert(self.hook.clone(), own);
            self.counted += added;
        }
        self.bytes.extend_from_slice(chunk);
        Ok(())
    }
}

impl Drop for Body<'_> {
    fn drop(&mut self) {
        let mut usage = self.budget.usage();
        match usage.get_mut(&self.hook) {
            Some(own) if *own > self.counted => *own -= self.counted,
            _ => drop(usage.remove(&self.hook)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_hook_takes_at_most_half_and_small_bodies_always_fit() {
        let budget = Budget::default();
        let large = vec![0; 16 << 20];
        let fill = |hook| {
            let next = || Some(budget.body("default", hook)).and_then(|mut body| body.push(&large).ok().map(|()| body));
            std::iter::from_fn(next).collect::<Vec<_>>()
        };
        let bodies = ["a", "b", "c"].map(fill);
        assert_eq!(bodies.each_ref().map(Vec::len), [4, 4, 0]);
        assert_eq!(budget.body("default", "a").push(b"{}"), Ok(()));
        drop(bodies);
        assert!(budget.usage().is_empty());
    }
}
