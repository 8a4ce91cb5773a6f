//! Reports every failed read of a view. A reader may return the error, skip the row or retry, but an unreadable disk
//! must stop the node in any case. All reads pass through this wrapper, so it reports the error.

use std::io;
use std::ops::Bound;
use std::sync::{Arc, OnceLock};

use crate::engine::{Family, Read, Rows};

/// A callback for read errors.
type Listener = Box<dyn Fn(&io::Error) + Send + Sync>;

/// Forwards read errors to a listener, once one is registered. Clones share the listener.
#[derive(Clone, Default)]
pub(crate) struct ReadErrorReporter(Arc<OnceLock<Listener>>);

impl ReadErrorReporter {
    /// Registers the listener. Only the first one is kept.
    pub fn listen(&self, listener: impl Fn(&io::Error) + Send + Sync + 'static) {
        // A node has only one supervisor, so a second listener is not needed.
        drop(self.0.set(Box::new(listener)));
    }

    pub fn report<T>(&self, result: io::Result<T>) -> io::Result<T> {
        result.inspect_err(|error| {
            if let Some(listener) = self.0.get() {
                listener(error);
            }
        })
    }
}

/// A [`Read`] that reports its errors.
pub(super) struct ReportingRead {
    pub read: Arc<dyn Read>,
    pub reporter: ReadErrorReporter,
}

impl Read for ReportingRead {
    fn get(&self, family: Family, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.reporter.report(self.read.get(family, key))
    }

    fn get_many(&self, family: Family, keys: &[&[u8]]) -> io::Result<Vec<Option<Vec<u8>>>> {
        self.reporter.report(self.read.get_many(family, keys))
    }

    fn scan<'a>(&'a self, family: Family, lower: Bound<&[u8]>, upper: Bound<&[u8]>, reverse: bool) -> Rows<'a> {
        Box::new(self.read.scan(family, lower, upper, reverse).map(|row| self.reporter.report(row)))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;
    use crate::schema;

    /// A disk on which every read fails.
    struct Broken;

    impl Read for Broken {
        fn get(&self, _: Family, _: &[u8]) -> io::Result<Option<Vec<u8>>> {
            Err(io::Error::other("broken"))
        }

        fn scan<'a>(&'a self, _: Family, _: Bound<&[u8]>, _: Bound<&[u8]>, _: bool) -> Rows<'a> {
            Box::new(std::iter::once_with(|| Err(io::Error::other("broken"))))
        }
    }

    #[test]
    fn every_failed_read_is_reported() {
        let reporter = ReadErrorReporter::default();
        let reported = Arc::new(AtomicU32::new(0));
        let read = ReportingRead { read: Arc::new(Broken), reporter: reporter.clone() };
        assert!(read.get(schema::TASKS, b"a").is_err(), "a read fails even without a listener");
        let count = reported.clone();
        reporter.listen(move |error| {
            assert_eq!(error.to_string(), "broken");
            count.fetch_add(1, Ordering::Relaxed);
        });
        assert!(read.get(schema::TASKS, b"a").is_err());
        assert!(read.get_many(schema::TASKS, &[b"a"]).is_err());
        assert!(read.scan(schema::TASKS, Bound::Unbounded, Bound::Unbounded, false).all(|row| row.is_err()));
        assert_eq!(reported.load(Ordering::Relaxed), 3);
    }
}
