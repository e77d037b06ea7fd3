//! TLS for the client ports and between nodes (decision 88).
//!
//! - [`ClientTls`] holds the certificate of the client ports, and [`PeerTls`] the certificate and
//!   the trusted CAs for mutual TLS between nodes. Both can be [replaced](Reloadable) at any time.
//! - `port` has what they share: it tells TLS from plain text by the first byte of a connection,
//!   and counts the results. Either kind of connection becomes a [`Stream`].
//! - `client_auth` verifies the certificates of clients (decision 199). `ringwood-trust` has the rules for
//!   chains. `original_cas` limits the tokens without an issuer.
//! - `certificate` and `private_key` parse and check PEM files, and [`Authority`] creates them.
//!
//! This module reads no files. The caller passes their text, and passes it again when it changes.
//!
//! # Invariants
//! - `tls-1`: in [`Mode::Required`], no request or peer message travels in plain text.
//! - `tls-2`: the other side of a TLS connection between nodes has a certificate that a trusted CA
//!   has issued, and that lists exactly the [`NodeName`].
//! - `tls-3`: a replacement takes effect whole or not at all. It closes connections only if it removes a
//!   CA: those of that CA's clients, or all those between nodes.
//! - `tls-4`: a connection with a client certificate is served only while the certificate is valid and
//!   its CA is trusted, apart from a second in which its requests finish.

mod authority;
mod certificate;
mod client_auth;
mod clients;
mod der;
mod error;
mod metrics;
mod original_cas;
mod peers;
mod port;
mod private_key;
mod stream;
#[cfg(test)]
pub(crate) mod tests;

pub use authority::{Authority, IssueError, Issued, Validity};
pub use certificate::{CertificateInfo, PemFiles};
pub use client_auth::{ClientCertificate, ClientIdentity, InvalidCertificate};
pub use clients::{ClientConnection, ClientProtocol, ClientTls};
pub use error::{HandshakeError, InvalidPem, PemFile};
pub use metrics::{render as render_metrics, render_ambiguous_tokens};
pub use original_cas::OriginalCas;
pub use peers::{NodeName, PeerTls};
pub use port::{Accepted, Mode, Reloadable};
pub use ringwood_trust::explain::date;
pub use stream::Stream;
