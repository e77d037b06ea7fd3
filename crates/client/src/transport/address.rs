//! Parses the address of a node or a load balancer.

use hyper::Uri;
use hyper::header::HeaderValue;

use crate::error::{Error, ErrorKind, Result};

/// The port of an address that has neither a port nor a scheme.
const DEFAULT_PORT: u16 = 7400;
const HTTP_PORT: u16 = 80;

/// A valid address.
#[derive(Clone, Debug)]
pub(crate) struct Address {
    /// The form for messages, `http://host:port`.
    pub(crate) url: String,
    /// The form for the resolver, `host:port`.
    pub(crate) socket: String,
    pub(crate) host_header: HeaderValue,
    /// The path under which a proxy offers the API. It is empty or starts with a slash.
    pub(crate) base_path: String,
}

impl Address {
    /// Parses `host`, `host:port` or an `http://` URL.
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let text = text.trim();
        let invalid = |why: &str| {
            // The part before an `@` may be a password.
            let text = text.rsplit('@').next().unwrap_or_default();
            let detail = format!(
                "the address {text:?} {why}; use an address such as localhost:7400 or \
                 http://127.0.0.1:7400"
            );
            Error::of_kind(ErrorKind::InvalidConfig, detail)
        };
        let (rest, default_port) = match text.split_once("://") {
            None => (text, DEFAULT_PORT),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => (rest, HTTP_PORT),
            Some(_) => return Err(invalid("has a scheme other than http")),
        };
        if rest.contains(['@', '?', '#']) {
            return Err(invalid("has a user name, a query or a fragment"));
        }
        let uri = Uri::try_from(format!("http://{rest}")).ok();
        let parts = uri.as_ref().and_then(|uri| uri.authority().zip(Some(uri)));
        let parts = parts.filter(|(authority, _)| !authority.host().is_empty());
        let (authority, uri) = parts.ok_or_else(|| invalid("has no valid host"))?;
        let host = authority.host();
        let port = match authority.port_u16() {
            None if authority.as_str() == host => default_port,
            None | Some(0) => return Err(invalid("has an invalid port")),
            Some(port) => port,
        };
        let socket = format!("{host}:{port}");
        let named = match default_port {
            HTTP_PORT => authority.as_str(),
            _ => &socket,
        };
        let base_path = uri.path().trim_end_matches('/').to_owned();
        Ok(Self {
            url: format!("http://{named}{base_path}"),
            host_header: HeaderValue::from_str(named).map_err(|_| invalid("has no valid host"))?,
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
            ("[::1]:7", "[::1]:7"),
        ] {
            assert_eq!(Address::parse(text).unwrap().socket, socket);
        }
        for text in ["", ":7", "db:99999", "db:0", "https://db", "a@db", "d b"] {
            let kind = Address::parse(text).unwrap_err().kind();
            assert_eq!(kind, ErrorKind::InvalidConfig, "{text}");
        }
    }
}
