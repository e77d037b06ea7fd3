//! Detects certificates that expire soon, and certificate files that the node cannot reload.

use std::time::Duration;

use ringwood_api::human;
use ringwood_api::json::Finding;

use super::Facts;

/// How long before its expiry a certificate is reported. Automatic renewal usually comes earlier.
const NOTICE: Duration = Duration::from_secs(14 * 86_400);
const RENEW: &str = "Renew it; the node loads the new files without a restart. See \"Renew \
    certificates\" in docs/deployment/tls.md.";
const ROTATE: &str = "See \"Replace the CA\" in docs/deployment/tls.md.";

/// Returns the findings about this node's certificates.
pub(super) fn detect(now: &Facts<'_>) -> impl Iterator<Item = Finding> {
    let findings = [
        expiring(now, "client", "The certificate of the client ports", RENEW),
        expiring(now, "peer", "The certificate of the peer port", RENEW),
        expiring(now, "peer_ca", "The CA of the nodes' certificates", ROTATE),
        not_reloaded(now, "client", "client ports"),
        not_reloaded(now, "peer", "peer port"),
        ambiguous_tokens(now),
    ];
    findings.into_iter().flatten()
}

fn expiring(now: &Facts<'_>, label: &str, subject: &str, action: &str) -> Option<Finding> {
    let name =
        format!("ringwood_tls_certificate_expiry_timestamp_seconds{{certificate=\"{label}\"}}");
    let expires_ms = human::round(now.metric(&name)? * 1000.0);
    let date = human::timestamp(expires_ms);
    let left = expires_ms
        .checked_sub(now.unix_ms)
        .map(Duration::from_millis);
    let message = match left {
        Some(left) if left >= NOTICE => return None,
        Some(left) => format!("{subject} expires in {}, at {date}.", human::duration(left)),
        None => format!("{subject} expired at {date}."),
    };
    Some(Finding {
        severe: left.is_none(),
        message,
        action: action.to_owned(),
        ..Finding::of_kind("certificate_expiry")
    })
}

fn not_reloaded(now: &Facts<'_>, label: &str, port: &str) -> Option<Finding> {
    let name = format!("ringwood_tls_reload_failing{{port=\"{label}\"}}");
    (now.integer(&name) > 0).then(|| Finding {
        message: format!(
            "The TLS files of the {port} cannot be loaded. The node uses the previous ones, and \
             would not start again."
        ),
        action: "See the server's log for the cause, and correct the files.".to_owned(),
        ..Finding::of_kind("certificate_reload")
    })
}

fn ambiguous_tokens(now: &Facts<'_>) -> Option<Finding> {
    let tokens = match now.integer("ringwood_tls_ambiguous_tokens") {
        0 => return None,
        1 => "One token for a client certificate has".to_owned(),
        count => format!("{count} tokens for client certificates have"),
    };
    Some(Finding {
        message: format!(
            "{tokens} no issuer, and --tls-client-ca had several CAs at the upgrade. A certificate \
             with the same name from any of them gets the same rights."
        ),
        action: "Find the certificates without an issuer in `ringwood token list`. Create a token \
            with --issuer CA_FILE for each, and then revoke the old one."
            .to_owned(),
        ..Finding::of_kind("ambiguous_tokens")
    })
}
