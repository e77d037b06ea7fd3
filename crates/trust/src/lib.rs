//! Verifies certificate chains for the client ports, the peer port, the Rust client and the imports.
//!
//! `webpki` builds the paths, and checks signatures, validity and the constraints on hosts. It is made
//! for the public web, so it trusts every root to issue anything, ignores key usages, and rejects all
//! URI constraints. This crate adds the rules that OpenSSL and Go apply to a private CA (decision 220).
//!
//! | Module | Contents |
//! |---|---|
//! | `roots` | [`Roots`], which verifies a chain and returns its authorities |
//! | `hierarchy` | Finds the intermediates of a CA file, which do not end a path |
//! | `masking` | Hides from `webpki` the fields that it would misjudge |
//! | `profile` | Reads the fields of a certificate that `webpki` does not expose |
//! | `uri` | Name constraints on URIs |
//! | `handshake` | Lets rustls use [`Roots`] for both ends of a connection |
//! | `error` | [`Defect`], and the conversion of the errors of `webpki` |
//! | `ecdsa_p521` | A curve that `ring` lacks. Needs the feature `full`. |
//! | `explain` | Messages about refused certificates and keys. Needs the feature `full`. |
//!
//! # Invariants
//! - `trust-1`: every issuer in an accepted path, including its root, may sign certificates for that
//!   purpose and at that depth. Any other trusted certificate identifies only itself.

#[cfg(feature = "full")]
mod ecdsa_p521;
mod error;
#[cfg(feature = "full")]
pub mod explain;
mod handshake;
mod hierarchy;
mod masking;
mod profile;
mod roots;
mod uri;

#[cfg(feature = "full")]
pub use ecdsa_p521::algorithms_with_p521;
pub use error::Defect;
pub use masking::keys_match;
pub use profile::Purpose;
pub use roots::Roots;
