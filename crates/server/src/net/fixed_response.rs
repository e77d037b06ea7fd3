//! Serves an HTTP connection without a service behind it: while the node starts, or to tell a
//! client that it needs TLS or a valid certificate.

use std::convert::Infallible;
use std::time::Duration;

use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::header::{self, HeaderValue};
use hyper::service::service_fn;
use hyper::{Request, Version};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use ringwood_env::{Random, SystemRandom};
use ringwood_service::tls::Stream;
use tokio::time::timeout;

use crate::http::request::request_id::REQUEST_ID;
use crate::http::response::FullResponse;

/// The time after which a connection is closed.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the body of a request is read and discarded.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);

/// Answers the requests of a connection with `respond`, and closes it after a short time.
/// `respond` builds the response to a request with the given id.
pub(super) async fn serve(
    stream: Stream,
    respond: impl Fn(&Request<Incoming>, &str) -> FullResponse + Clone + Send + Sync + 'static,
) {
    let mut builder = Builder::new(TokioExecutor::new());
    builder.http1().keep_alive(false);
    let service = service_fn(move |request| answer(request, respond.clone()));
    let connection = builder.serve_connection(TokioIo::new(stream), service);
    // A failed connection concerns only its client.
    let _ = timeout(CONNECTION_TIMEOUT, connection).await;
}

async fn answer(
    request: Request<Incoming>,
    respond: impl Fn(&Request<Incoming>, &str) -> FullResponse,
) -> Result<FullResponse, Infallible> {
    let request_id = format!("{:016x}", SystemRandom.next_u64());
    let mut response = respond(&request, &request_id);
    let headers = response.headers_mut();
    // Clients fail over only if this header shows that a node, and not a proxy, has refused.
    let request_id = HeaderValue::from_str(&request_id).expect("digits are valid in a header");
    headers.insert(REQUEST_ID, request_id);
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    headers.insert(
        header::X_CONTENT_TYPE_OPTIONS,
        HeaderValue::from_static("nosniff"),
    );
    // An HTTP/1 client that is still sending when the connection closes never reads the response.
    if request.version() < Version::HTTP_2 && !request.headers().contains_key(header::EXPECT) {
        let mut body = request.into_body();
        let discard = async { while let Some(Ok(_)) = body.frame().await {} };
        let _ = timeout(DISCARD_TIMEOUT, discard).await;
    }
    Ok(response)
}
