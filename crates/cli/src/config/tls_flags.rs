//! The flags of a server for TLS.

use clap::Args;
use figment::value::Value;

use super::schema::TlsMode;

/// The flags for the `tls` section and for the keys `cluster.peer_tls_*`.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "TLS")]
pub(crate) struct TlsFlags {
    /// PEM file with the certificate of the client ports, followed by its intermediate CAs.
    #[arg(long, value_name = "FILE")]
    tls_cert: Option<String>,

    /// PEM file with the private key of --tls-cert.
    #[arg(long, value_name = "FILE")]
    tls_key: Option<String>,

    /// Whether clients must use TLS. The default is required.
    #[arg(long, value_name = "MODE", value_enum)]
    tls_mode: Option<TlsMode>,

    /// PEM file with the CAs that issue client certificates. `ringwood token create --certificate`
    /// gives a certificate its role. Needs --tls-cert and --token-file.
    #[arg(long, value_name = "FILE")]
    tls_client_ca: Option<String>,

    /// PEM file with this node's certificate for mutual TLS between nodes.
    #[arg(long, value_name = "FILE")]
    peer_tls_cert: Option<String>,

    /// PEM file with the private key of --peer-tls-cert.
    #[arg(long, value_name = "FILE")]
    peer_tls_key: Option<String>,

    /// PEM file with the CAs that issue the certificates of nodes.
    #[arg(long, value_name = "FILE")]
    peer_tls_ca: Option<String>,

    /// DNS name that the certificates of all nodes list. The default is node.ringwood.internal.
    #[arg(long, value_name = "NAME")]
    peer_tls_name: Option<String>,

    /// Whether other nodes must use TLS. The default is required.
    #[arg(long, value_name = "MODE", value_enum)]
    peer_tls_mode: Option<TlsMode>,
}

impl TlsFlags {
    /// Returns each flag with its configuration key, and with its value if it was given.
    pub(super) fn values(&self) -> [(&'static str, &'static str, Option<Value>); 9] {
        let text = |text: &Option<String>| text.clone().map(Value::from);
        let mode = |mode: Option<TlsMode>| Value::serialize(mode?).ok();
        [
            ("--tls-cert", "tls.cert", text(&self.tls_cert)),
            ("--tls-key", "tls.key", text(&self.tls_key)),
            ("--tls-mode", "tls.mode", mode(self.tls_mode)),
            (
                "--tls-client-ca",
                "tls.client_ca",
                text(&self.tls_client_ca),
            ),
            (
                "--peer-tls-cert",
                "cluster.peer_tls_cert",
                text(&self.peer_tls_cert),
            ),
            (
                "--peer-tls-key",
                "cluster.peer_tls_key",
                text(&self.peer_tls_key),
            ),
            (
                "--peer-tls-ca",
                "cluster.peer_tls_ca",
                text(&self.peer_tls_ca),
            ),
            (
                "--peer-tls-name",
                "cluster.peer_tls_name",
                text(&self.peer_tls_name),
            ),
            (
                "--peer-tls-mode",
                "cluster.peer_tls_mode",
                mode(self.peer_tls_mode),
            ),
        ]
    }
}
