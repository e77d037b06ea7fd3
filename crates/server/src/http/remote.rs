//! [`Remote`]: the client at the other end of one connection, and the checks that identify it.
//!
//! HTTP requests and gRPC calls share these checks.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use hyper::header::{CONNECTION, HeaderMap, HeaderName, HeaderValue};
use hyper::{Uri, Version};
use ringwood_api::error::Code;
use ringwood_service::admission::{Reservation, Tenant};
use ringwood_service::auth::{Credentials, Principal, TokenCache};
use ringwood_service::tls::ClientIdentity;
use ringwood_service::{Caller, Protocol};

use super::app::App;
use super::request::headers::KnownHeaders;
use super::request::tokens;
use super::response::problem::{Problem, Result};

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// The state that the requests of one connection share.
pub(crate) struct Remote {
    pub(crate) app: Arc<App>,
    /// `None` if the connection is not a socket.
    address: Option<IpAddr>,
    /// Whether the address is that of a trusted proxy.
    is_proxy: bool,
    known_host: OnceLock<Box<[u8]>>,
    tokens: TokenCache,
    /// Counts an HTTP/1 connection against the namespace of its first request that could wait.
    share: OnceLock<Reservation>,
}

impl Remote {
    pub(crate) fn new(app: Arc<App>, address: Option<IpAddr>) -> Self {
        Self {
            is_proxy: address.is_some_and(|address| app.trusted_proxies.contains(address)),
            app,
            address,
            known_host: OnceLock::new(),
            tokens: TokenCache::default(),
            share: OnceLock::new(),
        }
    }

    /// Sets the verified client certificate, which identifies requests without a token.
    pub(crate) fn with_certificate(self, client: Option<Arc<ClientIdentity>>) -> Self {
        Self {
            tokens: TokenCache::new(client),
            ..self
        }
    }

    /// Lets a data request occupy this connection while it waits. An HTTP/2 request occupies none.
    #[inline]
    pub(crate) fn occupy(&self, version: Version, tenant: impl FnOnce() -> Tenant) -> Result<()> {
        match self.share.get().is_some() || version == Version::HTTP_2 {
            true => Ok(()),
            false => self.charge(tenant()),
        }
    }

    #[cold]
    fn charge(&self, tenant: Tenant) -> Result<()> {
        let share = self.app.admit_connection(tenant).ok_or_else(|| {
let detail = "the namespace has used up its share of this node's connections; use fewer, \
                          or raise limits.connections";
Problem::new(Code::Overloaded, detail).header(CONNECTION, HeaderValue::from_static("close"))
})?;
        self.share.get_or_init(|| share);
        Ok(())
    }

    /// Returns the sender of a request, not yet identified.
    #[inline]
    pub(crate) fn caller(&self, protocol: Protocol, headers: &HeaderMap) -> Caller {
        let address = match self.address {
            Some(proxy) if self.is_proxy => {
                let hops = headers.get_all(FORWARDED_FOR).iter();
                (self.app.trusted_proxies).client_address(proxy, hops.map(HeaderValue::as_bytes))
            }
            address => address,
        };
        let mut caller = Caller::new(Principal::Unidentified, address, protocol);
        caller.certificate = self.tokens.certificate().cloned();
        caller
    }

    /// Checks the forwarded address, the host, the origin and the token of a request, in that order.
    /// Sets the principal and the term of `caller`.
    #[inline]
    pub(crate) fn identify(
        &self,
        caller: &mut Caller,
        version: Version,
        uri: &Uri,
        headers: &KnownHeaders<'_>,
    ) -> Result<()> {
        self.check_address(caller)?;
        self.check_site(version, uri, headers)?;
        // INVARIANT token-1
        let credentials = tokens::credentials(headers);
        let principal = self.authenticate(credentials);
        caller.principal = principal.map_err(|error| match self.tokens.certificate() {
            Some(_) => error.into(),
            None => tokens::challenge(error, credentials),
        })?;
        if headers
            .term
            .is_some_and(|term| !caller.name_term(term.as_bytes()))
        {
            let detail = "the header Ringwood-Term must have the form UID.TERM";
            return Err(Problem::new(Code::HeaderInvalid, detail));
        }
        Ok(())
    }

    /// Identifies the client by `credentials`, or else by the certificate of the connection.
    #[inline]
    pub(crate) fn authenticate(
        &self,
        credentials: Credentials<'_>,
    ) -> ringwood_service::Result<Principal> {
        self.app.service.authenticate(credentials, &self.tokens)
    }

    /// Checks the address that a trusted proxy has forwarded.
    #[inline]
    pub(crate) fn check_address(&self, caller: &Caller) -> Result<()> {
        if self.is_proxy {
            self.app.allow_from.check_forwarded(caller.address)?;
        }
        Ok(())
    }

    /// Checks the host and the origin, which keeps out the requests of other sites' web pages.
    #[inline]
    pub(crate) fn check_site(
        &self,
        version: Version,
        uri: &Uri,
        headers: &KnownHeaders<'_>,
    ) -> Result<()> {
        let host = (self.app.hosts).check_on_connection(&self.known_host, version, uri, headers)?;
        check_origin(headers, host)?;
        // A browser presents its certificate even for a script or an image, which has no `Origin`.
        if self.tokens.certificate().is_some()
            && headers
                .fetch_site
                .is_some_and(|site| site != "same-origin" && site != "none")
        {
            return Err(foreign_origin());
        }
        Ok(())
    }
}

/// Rejects cross-origin requests. Otherwise any web page that the user opens could write to a
/// server on the same machine that has no tokens.
fn check_origin(headers: &KnownHeaders<'_>, host: &[u8]) -> Result<()> {
    let Some(origin) = headers.origin else {
        return Ok(());
    };
    // Either scheme counts, because a proxy may have ended the TLS connection.
    let origin = origin.as_bytes();
    match (origin.strip_prefix(b"https://")).or_else(|| origin.strip_prefix(b"http://")) {
        Some(from) if from == host => Ok(()),
        _ => Err(foreign_origin()),
    }
}

#[cold]
fn foreign_origin() -> Box<Problem> {
    Problem::new(
        Code::OriginForbidden,
        "requests from web pages of other origins are not allowed",
    )
}
