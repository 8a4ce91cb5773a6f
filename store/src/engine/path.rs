//! Validation of file and directory names on a [`super::Disk`]. A name is relative, uses `/` as its separator, and must
//! never lead out of the data directory.

use std::io;

/// Rejects names that could escape the data directory, or that are another spelling of a valid name.
pub fn check(name: &str) -> io::Result<()> {
    let part_is_plain = |part: &str| !part.is_empty() && part != "." && part != ".." && !part.contains(['\0', '\\']);
    if name.split('/').all(part_is_plain) {
        Ok(())
    } else {
        Err(io::Error::new(io::ErrorKind::InvalidInput, format!("invalid path inside the data directory: {name:?}")))
    }
}

/// Returns the directory that contains `name`, or `None` for a top-level name.
pub fn parent(name: &str) -> Option<&str> {
    name.rsplit_once('/').map(|(dir, _)| dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_relative_names_pass() {
        for good in ["CURRENT", "state/CURRENT", "snapshots/1/files/000012.sst", "..x"] {
            assert!(check(good).is_ok(), "{good}");
        }
        for bad in ["", "/", "/etc/passwd", "a/", "a//b", ".", "a/./b", "..", "a/../../b", "a\\b", "a\0b"] {
            assert!(check(bad).is_err(), "{bad:?}");
        }
    }
}
