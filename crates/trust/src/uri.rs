//! Name constraints on URIs, which limit a CA to one SPIFFE trust domain.
//!
//! `webpki` refuses every URI below a CA with such a constraint. The module `masking` therefore hides
//! these constraints from it, and [`check`] evaluates them instead.

use crate::error::Defect;
use crate::profile::{Profile, Value};

/// Checks a URI against the constraints of `ca` (RFC 5280, section 4.2.1.10).
pub(crate) fn check(ca: &Profile<'_>, uri: &[u8]) -> Result<(), Defect> {
    if ca.permitted.is_empty() && ca.excluded.is_empty() {
        return Ok(());
    }
    let host = host_of(uri).ok_or(Defect::NameConstraint)?;
    let is_in = |list: &[Value<'_>]| list.iter().any(|base| is_within(host, base.content));
    match (ca.permitted.is_empty() || is_in(&ca.permitted)) && !is_in(&ca.excluded) {
        true => Ok(()),
        false => Err(Defect::NameConstraint),
    }
}

/// Returns the host of a URI. It must be a plain DNS name, which all parsers read alike.
fn host_of(uri: &[u8]) -> Option<&[u8]> {
    let (scheme, rest) = str::from_utf8(uri).ok()?.split_once("://")?;
    let authority = rest.split(['/', '?', '#']).next()?;
    let (host, port) = authority.split_once(':').unwrap_or((authority, ""));
    let is_word = |text: &str, others: &str| {
        !text.is_empty() && (text.chars()).all(|c| c.is_ascii_alphanumeric() || others.contains(c))
    };
    let is_plain = is_word(scheme, "+-.")
        && host.split('.').all(|label| is_word(label, "-_"))
        && host.parse::<std::net::Ipv4Addr>().is_err()
        && port.bytes().all(|byte| byte.is_ascii_digit());
    is_plain.then_some(host.as_bytes())
}

/// A constraint names one host, or with a leading dot all hosts below a domain. An empty one matches all.
fn is_within(host: &[u8], constraint: &[u8]) -> bool {
    let start = match constraint {
        [] | [b'.', ..] => host.len().saturating_sub(constraint.len()),
        _ => 0,
    };
    host[start..].eq_ignore_ascii_case(constraint)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn constraint_covers_one_host_or_the_hosts_below_a_dot() {
        for (uri, constraint, expected) in [
            ("spiffe://a.example/x", "a.example", Some(true)),
            ("https://A.Example:8443?x", "a.example", Some(true)),
            ("spiffe://b.a.example/x", "a.example", Some(false)),
            ("spiffe://b.a.example/x", ".a.example", Some(true)),
            ("spiffe://a.example/x", ".a.example", Some(false)),
            ("spiffe://ba.example/x", ".a.example", Some(false)),
            ("spiffe://b.example/a.example", "a.example", Some(false)),
            ("spiffe://b.example", "", Some(true)),
            ("spiffe://a.example:1@b.example/x", "a.example", None),
            ("spiffe://a.example./x", "a.example", None),
            ("spiffe://%61.example/x", "a.example", None),
            ("spiffe://192.0.2.1/x", "192.0.2.1", None),
            ("urn:x:spiffe://a.example", "a.example", None),
        ] {
            let found = host_of(uri.as_bytes()).map(|host| is_within(host, constraint.as_bytes()));
            assert_eq!(found, expected, "{uri} {constraint}");
        }
    }
}
