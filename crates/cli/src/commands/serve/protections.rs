//! Derives from a configuration the protections that the node offers to its cluster.

use ringwood_node::{Protection, Protections};
use ringwood_service::tls::{ClientTls, Mode, PeerTls};

use crate::config::Config;

/// Returns the protections of a node with `config`. Optional TLS is none, because it admits plain text.
pub(super) fn offered(config: &Config) -> Protections {
    let (server, member) = (&config.server, config.member.as_ref());
    let peer_tls = member.and_then(|member| member.tls.as_ref());
    let requires_peer_tls = peer_tls.map(PeerTls::mode) == Some(Mode::Required);
    let is_offered = |protection: &Protection| match protection {
        Protection::Encryption => config.keys.files.master.is_some(),
        Protection::Tokens => server.tokens.is_some(),
        Protection::Tls => server.tls.as_ref().map(ClientTls::mode) == Some(Mode::Required),
        Protection::PeerTls => requires_peer_tls,
        Protection::PeerAuthentication => {
            requires_peer_tls || member.is_some_and(|member| member.secret.is_some())
        }
        Protection::AuditLog => config.audit.is_some(),
        Protection::AllowList => server.allow_from.has_entries(),
        Protection::PeerAllowList => member.is_some_and(|member| member.allow_from.has_entries()),
    };
    Protection::ALL.into_iter().filter(is_offered).collect()
}
