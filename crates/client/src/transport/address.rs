//! Parses the address of a node or a load balancer.

use hyper::Uri;
use hyper::header::HeaderValue;
use rustls::pki_types::ServerName;

use crate::error::{Error, ErrorKind, Result};

/// The port of an address that has neither a port nor a scheme.
const DEFAULT_PORT: u16 = 7400;
const HTTP_PORT: u16 = 80;
const HTTPS_PORT: u16 = 443;

/// A valid address.
#[derive(Clone, Debug)]
pub(crate) struct Address {
    /// The form for messages, `http://host:port` or `https://host:port`.
    pub(crate) url: String,
    /// The form for the resolver, `host:port`.
    pub(crate) socket: String,
    pub(crate) host_header: HeaderValue,
    /// The path under which a proxy offers the API. It is empty or starts with a slash.
    pub(crate) base_path: String,
    /// The host for which the server's certificate must be valid. `None` means plain text.
    pub(crate) tls_name: Option<ServerName<'static>>,
}

impl Address {
    /// Returns whether `text` is an `https://` URL.
    pub(crate) fn is_https(text: &str) -> bool {
        let scheme = text.trim().split_once("://").map(|(scheme, _)| scheme);
        scheme.is_some_and(|scheme| scheme.eq_ignore_ascii_case("https"))
    }

    /// Parses `host`, `host:port` or a URL. If the client `uses_tls`, so does the address.
    pub(crate) fn parse(text: &str, uses_tls: bool) -> Result<Self> {
        let text = text.trim();
        let invalid = |why: &str| {
            // The part before an `@` may be a password.
            let text = text.rsplit('@').next().unwrap_or_default();
            let detail = format!(
                "the address {text:?} {why}; use an address such as localhost:7400 or \
                 https://db.example:7400"
            );
            Error::of_kind(ErrorKind::InvalidConfig, detail)
        };
        let (rest, default_port) = match text.split_once("://") {
            None => (text, DEFAULT_PORT),
            Some((_, rest)) if Self::is_https(text) => (rest, HTTPS_PORT),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => (rest, HTTP_PORT),
            Some(_) => return Err(invalid("has a scheme other than http and https")),
        };
        // INVARIANT transport-1
        if uses_tls && default_port == HTTP_PORT {
            let why = "is plain text, but a CA certificate or another address asks for TLS";
            return Err(invalid(why));
        }
        if rest.contains(['@', '?', '#']) {
            return Err(invalid("has a user name, a query or a fragment"));
        }
        let uses_tls = uses_tls || default_port == HTTPS_PORT;
        Self::of_parts(rest, default_port, uses_tls).map_err(invalid)
    }

    /// Parses the part of an address after its scheme.
    fn of_parts(rest: &str, default_port: u16, uses_tls: bool) -> Result<Self, &'static str> {
        const NO_HOST: &str = "has no valid host";
        let scheme = if uses_tls { "https" } else { "http" };
        let uri = Uri::try_from(format!("{scheme}://{rest}")).map_err(|_| NO_HOST)?;
        let authority = uri.authority().filter(|found| !found.host().is_empty());
        let authority = authority.ok_or(NO_HOST)?;
        let host = authority.host();
        let port = match authority.port_u16() {
            None if authority.as_str() == host => default_port,
            None | Some(0) => return Err("has an invalid port"),
            Some(port) => port,
        };
        let socket = format!("{host}:{port}");
        let named = match default_port {
            DEFAULT_PORT => &socket,
            _ => authority.as_str(),
        };
        let tls_name = uses_tls.then(|| host.trim_matches(['[', ']']).to_owned().try_into());
        let base_path = uri.path().trim_end_matches('/').to_owned();
        Ok(Self {
            url: format!("{scheme}://{named}{base_path}"),
            host_header: HeaderValue::from_str(named).map_err(|_| NO_HOST)?,
            tls_name: tls_name.transpose().map_err(|_| NO_HOST)?,
            socket,
            base_path,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_get_a_default_port_and_bad_ones_are_rejected() {
        for (text, socket) in [
            ("db", "db:7400"),
            ("http://db/", "db:80"),
            ("HTTPS://db/", "db:443"),
            ("[::1]:7", "[::1]:7"),
        ] {
            assert_eq!(Address::parse(text, false).unwrap().socket, socket);
        }
        for text in ["", ":7", "db:99999", "db:0", "ftp://db", "a@db", "d b"] {
            let kind = Address::parse(text, false).unwrap_err().kind();
            assert_eq!(kind, ErrorKind::InvalidConfig, "{text}");
        }
    }

    #[test]
    fn transport_1_client_with_tls_has_no_plain_address() {
        for (text, url) in [("db", "https://db:7400"), ("[::1]:7", "https://[::1]:7")] {
            let address = Address::parse(text, true).unwrap();
            assert!(address.url == url && address.tls_name.is_some(), "{text}");
        }
        let refused = Address::parse("http://db", true).unwrap_err();
        assert!(refused.detail().contains("plain text"));
    }
}
