//! Backup files, in a directory or in S3, and restoring a node from them or from another node's directory.
//!
//! A location has a folder for each backup, with the pages of a dump in parts, and a manifest. The manifest is written
//! last, so a backup without one is incomplete. Every call blocks. Errors are sentences for users.

mod check;
mod credentials;
mod directory;
mod http;
mod id;
mod location;
mod manifest;
mod parts;
mod restore;
mod retry;
mod s3;
mod storage;

pub use check::{Verdict, check, request_repair};
pub use http::http_agent;
pub use location::{Backup, Location};
pub use manifest::{Manifest, Owner};
pub use parts::Writer;
pub use restore::{Restored, STAGING, restore};

pub type Result<T> = std::result::Result<T, String>;
