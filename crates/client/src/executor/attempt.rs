//! Sends a call to one endpoint, and classifies the result.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::Uri;
use hyper::header::{AUTHORIZATION, HOST, HeaderName, HeaderValue};
use hyper::http::response::Parts;
use ringwood_api::error::{Code, Outcome};
use tokio::time::{Instant, timeout_at};

use super::call::Call;
use super::discovery::RING_PATH;
use super::{Executor, Liveness};
use crate::error::{Error, ErrorKind, Result};
use crate::transport::{BODY_LEN_MAX, Body, Endpoint, Response};

const EPOCH: HeaderName = HeaderName::from_static("ringwood-epoch");
const TIMEOUT: HeaderName = HeaderName::from_static("ringwood-timeout-ms");
const TRACE: &str = "ringwood-trace";
/// The largest value of the timeout header, which also stands for any longer timeout.
const TIMEOUT_MS_MAX: u64 = u32::MAX as u64;

/// An accepted response.
pub(crate) struct Received {
    pub(crate) response: Response,
    /// The unread body, if the response is a stream or a large value.
    pub(crate) stream: Option<Body>,
}

/// A failed attempt.
pub(super) struct Failure {
    pub(super) error: Error,
    /// The node has not applied a change of the cluster that this client has already seen.
    pub(super) node_lags: bool,
}

/// How far an attempt has come.
#[derive(Default)]
pub(super) struct Progress {
    /// The attempt has passed the client's own limit on connections.
    pub(super) has_slot: bool,
    /// The server may have received the whole request.
    pub(super) may_be_sent: bool,
    node_lags: bool,
}

impl Executor {
    /// Makes one attempt, which ends at `until`, and updates the health of the endpoint. `earlier`
    /// has the nodes that the call has already tried.
    pub(super) async fn attempt(
        self: &Arc<Self>,
        endpoint: Arc<Endpoint>,
        earlier: Vec<Arc<Endpoint>>,
        call: &Call,
        uri: &Uri,
        until: Instant,
    ) -> Result<Received, Failure> {
        let mut progress = Progress::default();
        let liveness = Liveness {
            executor: self,
            endpoint: &endpoint,
            target: &call.target,
            earlier: &earlier,
        };
        let exchange = self.exchange(liveness, call, uri, until, &mut progress);
        // An expired deadline must not send a write that the client then abandons.
        let result = match Instant::now() < until {
            true => timeout_at(until, exchange).await.ok(),
            false => {
                drop(exchange);
                None
            }
        };
        self.classify(&endpoint, call, result, &progress)
    }

    /// Gives a failed attempt its outcome, and updates the health of the endpoint. `None` stands for
    /// a timeout.
    pub(super) fn classify<T>(
        &self,
        endpoint: &Arc<Endpoint>,
        call: &Call,
        result: Option<Result<T>>,
        progress: &Progress,
    ) -> Result<T, Failure> {
        let error = match result {
            Some(Ok(received)) => {
                endpoint.mark_up();
                return Ok(received);
            }
            Some(Err(error)) => error,
            None if progress.has_slot && !progress.may_be_sent => {
                Error::of_kind(ErrorKind::Unreachable, "timed out")
            }
            None => Error::of_kind(ErrorKind::TimedOut, "timed out"),
        };
        // A discovered node may not allow the host name under which it is advertised.
        let is_unusable = endpoint.identity.is_some() && error.is(Code::HostForbidden);
        let error = match is_unusable {
            true => Error::of_kind(ErrorKind::Unreachable, error.detail()),
            false => error,
        };
        if error.is_node_failure() && progress.has_slot {
            self.router.report_down(endpoint);
        }
        self.router.report_rejection(endpoint, error.code());
        let outcome = match error.kind() {
            ErrorKind::Rejected => error.outcome(),
            ErrorKind::Unreachable | ErrorKind::Tls | ErrorKind::Redirected => Outcome::NotApplied,
            _ if progress.may_be_sent => Outcome::Unknown,
            _ => Outcome::NotApplied,
        };
        let error = error.with_write_outcome(call.is_write().then_some(outcome));
        Err(Failure {
            error: error.at(&endpoint.address.url),
            node_lags: progress.node_lags,
        })
    }

    async fn exchange(
        self: &Arc<Self>,
        liveness: Liveness<'_>,
        call: &Call,
        uri: &Uri,
        until: Instant,
        progress: &mut Progress,
    ) -> Result<Received> {
        let endpoint = liveness.endpoint;
        let _load = endpoint.begin_request();
        let (_slot, connection) = liveness.connect(call, &mut progress.has_slot).await?;
        let epoch = self.discovery.epoch();
        let request = self.encode(endpoint, call, uri, epoch, until)?;
        progress.may_be_sent = true;
        let response = async {
            let head = connection.send(request).await?;
            self.receive(endpoint, call, epoch, head, progress).await
        };
        tokio::select! {
            biased;
            received = response => received,
            error = liveness.abandons(call, until) => Err(error),
        }
    }

    /// Checks the head of a response, and reads its body unless that is streamed.
    pub(super) async fn receive(
        self: &Arc<Self>,
        endpoint: &Arc<Endpoint>,
        call: &Call,
        epoch: u64,
        (head, mut body): (Parts, Body),
        progress: &mut Progress,
    ) -> Result<Received> {
        let mut response = Response::new(head, Arc::clone(endpoint), call.is_write());
        let is_expected = response.matches(call.expected);
        if !is_expected && !response.is_problem() {
            return Err(response.to_error());
        }
        if let Some(receive) = &self.config.on_trace
            && let Some(trace) = response.header(TRACE)
        {
            (receive.0)(trace);
        }
        // The response with the ring must not start another refresh.
        if self.config.routing.discovers() && call.path != RING_PATH {
            progress.node_lags = self.observe_epoch(epoch, &response);
        }
        if is_expected && response.is_streamed(call.expected) {
            let stream = Some(body);
            return Ok(Received { response, stream });
        }
        response.body = body.read_all(BODY_LEN_MAX).await?;
        // After an early response to an upload, the connection still waits for the value.
        if progress.may_be_sent {
            endpoint.recycle(body);
        }
        let error = (!is_expected).then(|| response.to_error());
        let stream = None;
        match error.filter(|error| !call.accepted.iter().any(|&code| error.is(code))) {
            Some(error) => Err(error),
            None => Ok(Received { response, stream }),
        }
    }

    pub(super) fn encode(
        &self,
        endpoint: &Endpoint,
        call: &Call,
        uri: &Uri,
        epoch: u64,
        until: Instant,
    ) -> Result<hyper::Request<Bytes>> {
        let mut request = hyper::Request::new(call.body.clone());
        *request.method_mut() = call.method.clone();
        *request.uri_mut() = match endpoint.address.base_path.as_str() {
            "" => uri.clone(),
            base => Uri::try_from(format!("{base}{uri}"))
                .map_err(|_| Error::new(Code::KeyTooLarge, "the request path is too long"))?,
        };
        let headers = request.headers_mut();
        headers.clone_from(&call.headers);
        headers.insert(HOST, endpoint.address.host_header.clone());
        if let Some(authorization) = &self.config.authorization {
            headers.insert(AUTHORIZATION, authorization.clone());
        }
        if let Some(term) = &self.config.term {
            headers.insert(ringwood_api::json::TERM_HEADER, term.clone());
        }
        if self.config.routing.discovers() {
            headers.insert(EPOCH, epoch.into());
        }
        if self.config.on_trace.is_some() {
            headers.insert(TRACE, HeaderValue::from_static("true"));
        }
        let left = (until - Instant::now()).saturating_sub(call.server_wait);
        headers.extend(server_timeout_ms(left).map(|ms| (TIMEOUT, ms.into())));
        // A server also recognises this client by the header, and gives it native responses.
        headers
            .entry(TIMEOUT)
            .or_insert_with(|| TIMEOUT_MS_MAX.into());
        Ok(request)
    }
}

/// Returns the timeout for the server. It is a little shorter than the client's, so that the
/// server's error, which knows the cause and the outcome, arrives in time.
fn server_timeout_ms(left: Duration) -> Option<u64> {
    let ms = u64::try_from(left.as_millis()).ok()?;
    (ms <= TIMEOUT_MS_MAX).then(|| (ms - ms / 16).max(1))
}
