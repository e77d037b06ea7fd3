//! The connection pool, and the classification of its errors.
//!
//! A write whose connection never opened was not applied, so it can go to another server. A write
//! whose connection broke has an unknown outcome. The kind of an I/O error does not separate the
//! two cases: "no route to host" also occurs on an open connection. The pool therefore marks every
//! error of its resolver and its connector as [`NotConnected`].

use std::time::Duration;

use ringwood_api::error::Code;
use ureq::config::Config;
use ureq::http::Uri;
use ureq::unversioned::resolver::{DefaultResolver, ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::{ConnectionDetails, Connector, DefaultConnector, NextTimeout};
use ureq::{Agent, Error};

use super::error::{Access, ClientError};

/// Generous for loopback and local networks.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Builds a connection pool. `timeout` limits each whole request.
pub(super) fn pool(timeout: Option<Duration>) -> Agent {
    pool_with(timeout, DefaultResolver::default(), DefaultConnector::new())
}

/// Like [`pool`], with the given name lookup and transport.
pub(super) fn pool_with(
    timeout: Option<Duration>,
    resolver: impl Resolver,
    connector: impl Connector,
) -> Agent {
    let config = Agent::config_builder()
        .http_status_as_error(false)
        .proxy(None)
        // Following a redirect would turn a write into a GET.
        .max_redirects(0)
        .timeout_resolve(Some(CONNECT_TIMEOUT))
        .timeout_connect(Some(CONNECT_TIMEOUT))
        .timeout_global(timeout)
        .max_idle_connections(256)
        .max_idle_connections_per_host(256)
        .build();
    Agent::with_parts(config, Connecting(connector), Connecting(resolver))
}

/// Converts the error of a request to `server`.
pub(super) fn classify(error: &Error, server: &str, access: Access) -> ClientError {
    let (url, why) = (server.to_owned(), cause(error));
    match error {
        Error::Other(error) if error.is::<NotConnected>() => ClientError::Unreachable { url, why },
        Error::BadUri(_) => ClientError::BadUrl { url, why },
        // `http` does not expose the kind of this error. A test pins the text.
        Error::Http(error) if error.to_string() == "uri too long" => {
            let detail = "the escaped key does not fit in a request path of 65534 bytes; \
                          a batch accepts keys of up to 65536 bytes";
            ClientError::rejected_locally(Code::KeyTooLarge, detail)
        }
        _ => ClientError::Lost { url, why, access },
    }
}

/// Describes an error without the category that `ureq` puts before it, such as `io:`.
fn cause(error: &Error) -> String {
    match error {
        Error::Io(error) => error.to_string(),
        Error::Other(error) => error.to_string(),
        Error::Timeout(_) => "timed out".to_owned(),
        Error::Protocol(error) => format!("invalid HTTP ({error})"),
        error => error.to_string(),
    }
}

/// A failure before the first byte of a request was sent.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct NotConnected(String);

fn not_connected(error: Error) -> Error {
    Error::Other(Box::new(NotConnected(cause(&error))))
}

/// A resolver or connector whose errors are marked as [`NotConnected`].
#[derive(Debug)]
struct Connecting<T>(T);

impl<T: Resolver> Resolver for Connecting<T> {
    fn resolve(
        &self,
        uri: &Uri,
        config: &Config,
        timeout: NextTimeout,
    ) -> Result<ResolvedSocketAddrs, Error> {
        self.0.resolve(uri, config, timeout).map_err(not_connected)
    }
}

impl<T: Connector> Connector for Connecting<T> {
    type Out = T::Out;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        chained: Option<()>,
    ) -> Result<Option<T::Out>, Error> {
        self.0.connect(details, chained).map_err(not_connected)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{self, ErrorKind};
    use std::sync::{Arc, Mutex};

    use super::*;
    use crate::client::{Client, PutOptions};

    /// A network that opens no socket. Each host fails in the way that its name describes.
    #[derive(Clone, Debug, Default)]
    struct BrokenNetwork {
        tried: Arc<Mutex<Vec<String>>>,
    }

    impl Resolver for BrokenNetwork {
        fn resolve(
            &self,
            uri: &Uri,
            _: &Config,
            _: NextTimeout,
        ) -> Result<ResolvedSocketAddrs, Error> {
            let host = uri.host().unwrap();
            self.tried.lock().unwrap().push(host.to_owned());
            match host {
                "no-name" => Err(io::Error::other("failed to lookup address information").into()),
                "slow-name" => Err(Error::Timeout(ureq::Timeout::Global)),
                _ => Ok(self.empty()),
            }
        }
    }

    impl Connector for BrokenNetwork {
        type Out = ();

        fn connect(
            &self,
            details: &ConnectionDetails<'_>,
            _: Option<()>,
        ) -> Result<Option<()>, Error> {
            Err(match details.uri.host().unwrap() {
                "slow-connect" => Error::Timeout(ureq::Timeout::Global),
                "no-network" => Error::Io(ErrorKind::NetworkUnreachable.into()),
                _ => Error::Io(ErrorKind::HostUnreachable.into()),
            })
        }
    }

    #[test]
    fn write_whose_connection_never_opened_goes_to_the_next_server() {
        let hosts = [
            "no-name",
            "slow-name",
            "no-network",
            "slow-connect",
            "no-route",
        ];
        let network = BrokenNetwork::default();
        let servers = hosts.map(|host| format!("http://{host}")).to_vec();
        let client = Client {
            agent: pool_with(None, network.clone(), network.clone()),
            ..Client::new(servers, None, "default".to_owned())
        };
        let error = client.put(b"k", b"v", &PutOptions::default()).unwrap_err();
        assert_eq!(*network.tried.lock().unwrap(), hosts);
        assert!(error.had_no_effect());
        assert_eq!(
            error.to_string(),
            "cannot reach http://no-route: host unreachable"
        );
    }

    #[test]
    fn route_lost_on_an_open_connection_leaves_a_write_unknown() {
        let error = Error::Io(ErrorKind::HostUnreachable.into());
        let write = classify(&error, "http://a", Access::Write);
        assert!(!write.had_no_effect());
        assert!(write.to_string().contains("may or may not"), "{write}");
        assert_eq!(
            classify(&error, "http://a", Access::Read).to_string(),
            "lost the connection to http://a: host unreachable"
        );
    }
}
