//! The messages and clients of the gRPC package `ringwood.v1`, and the messages of [`etcd`].
//!
//! The package is generated from the files in `proto/ringwood/v1`. Those files are a public contract:
//! a field, an enum value or a method may be added, but none is ever removed, renamed or renumbered.
//! Only the top level of a request may have repeated fields (decision 86).
//!
//! The generated code is committed, so that a build does not compile the generator. Update it with
//! `RINGWOOD_UPDATE_DOCS=1 cargo test -p ringwood-proto`.

pub mod etcd;

/// The package `ringwood.v1`.
#[allow(missing_docs, unreachable_pub, clippy::all, clippy::pedantic)] // generated code
pub mod v1 {
    include!("../generated/ringwood.v1.rs");
}

/// The package as an encoded `FileDescriptorSet` with its comments, for the reflection service.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!("../generated/descriptors.bin");
