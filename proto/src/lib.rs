//! The messages, clients and servers of Campanile's gRPC API, generated from the files in `campanile/v1`.
//!
//! After a change to those files, run `UPDATE_GOLDEN=1 cargo test -p campanile-proto`.

/// The package `campanile.v1`.
#[allow(clippy::all, clippy::pedantic, reason = "generated code")]
pub mod v1 {
    include!("generated/campanile.v1.rs");
}

/// The encoded `FileDescriptorSet` of the package and its imports, for reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!("generated/descriptors.bin");
