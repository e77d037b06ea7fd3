//! The reasons why PEM files are rejected and why a TLS handshake fails.

use std::io::{self, ErrorKind};

use ringwood_trust::explain::{date, defect};
use rustls::{AlertDescription, CertificateError};

/// One of the files of a TLS configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PemFile {
    /// The certificate, followed by its intermediate CAs.
    Cert,
    /// The private key.
    Key,
    /// The trusted CAs.
    Ca,
}

/// A problem with a PEM file. The message never contains a part of a private key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub struct InvalidPem {
    /// The file to correct.
    pub file: PemFile,
    /// The cause and the next action.
    pub why: String,
}

impl PemFile {
    pub(super) fn invalid(self, why: impl Into<String>) -> InvalidPem {
        InvalidPem {
            file: self,
            why: why.into(),
        }
    }
}

/// The reason why a TLS connection was not established.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    /// The other side closed the connection before it sent a byte, as a TCP health check does.
    #[error("the other side closed the connection without sending anything")]
    Unused,
    /// The other side closed the connection later. A node without TLS does so.
    #[error("the other side closed the connection during the TLS handshake")]
    Closed,
    /// The handshake was not complete by its deadline.
    #[error("the TLS handshake did not complete in time")]
    TimedOut,
    /// A trusted CA has issued the certificate, but not for a node. Holds the name that it lacks.
    #[error("the other side's certificate is not a node's, because it does not list the name {0}")]
    NotANode(String),
    /// One side rejected a certificate or a message.
    #[error("{}", explain(.0))]
    Rejected(rustls::Error),
    /// A socket operation failed.
    #[error(transparent)]
    Io(io::Error),
}

impl From<io::Error> for HandshakeError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => {
                Self::Closed
            }
            _ => error.downcast().map_or_else(Self::Io, Self::Rejected),
        }
    }
}

fn explain(error: &rustls::Error) -> String {
    use AlertDescription as Alert;
    use rustls::Error::{AlertReceived, InvalidCertificate, InvalidMessage};
    match error {
        InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            "the other side's certificate was not issued by a CA that this node trusts".to_owned()
        }
        InvalidCertificate(CertificateError::ExpiredContext { not_after, .. }) => {
            let end = date(not_after.as_secs());
            format!("the other side's certificate expired at {end}; renew it")
        }
        InvalidCertificate(CertificateError::NotValidYetContext { .. }) => {
            "the other side's certificate is not valid yet; check the clocks".to_owned()
        }
        InvalidCertificate(_) => {
            format!("the other side's certificate is invalid: {}", defect(error))
        }
        AlertReceived(Alert::UnknownCA) => {
            "the other side does not trust the CA that issued this node's certificate".to_owned()
        }
        AlertReceived(Alert::CertificateExpired) => {
            "by the other side's clock, this node's certificate has expired or is not valid yet"
                .to_owned()
        }
        AlertReceived(Alert::NoApplicationProtocol) | InvalidMessage(_) => {
            "the other side uses another protocol; check the port".to_owned()
        }
        AlertReceived(alert) => format!("the other side rejected the TLS handshake ({alert:?})"),
        other => format!("TLS error: {other}"),
    }
}
