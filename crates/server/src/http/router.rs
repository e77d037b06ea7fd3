//! Takes each request to its response: routing, access checks, dispatch, metrics and logging.
//!
//! A raw `GET` whose value is in memory completes inside `Router::call`. That fast
//! path allocates no future, sets no timer and stays on the connection's thread. Every other
//! request becomes a boxed future, which keeps the state of an idle connection small.

use std::convert::Infallible;
use std::future::Future;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use hyper::body::{Body, Incoming};
use hyper::header::{self, HeaderMap, HeaderValue};
use hyper::http::request::Parts;
use hyper::service::Service;
use hyper::{Method, Request, StatusCode, Version};
use ringwood_api::error::{Code, Outcome};
use ringwood_node::Node;
use ringwood_service::admission::{Deadline, RequestKind, RequestPermit};
use ringwood_service::operations::{GuardedRead, Read, implied_namespace};
use ringwood_service::trace::{Finished, Trace};
use ringwood_service::{Caller, Protocol, RequestContext, ServiceError, Stage};
use ringwood_strong::driver::OnOutage;
use tokio::sync::watch;
use tokio::time::Instant;

use super::action::{Action, Route};
use super::app::App;
use super::console;
use super::handlers::call::{Call, is_read};
use super::handlers::{self, ACTIONS, raw};
use super::limits::Limits;
use super::remote::Remote;
use super::request::allowed_hosts::AllowedHosts;
use super::request::body::RequestBody;
use super::request::client_hints::{self, ClientHints, EPOCH};
use super::request::headers::KnownHeaders;
use super::request::namespace_header;
use super::request::params;
use super::request::preconditions::{self, Verdict};
use super::request::query::Query;
use super::request::request_id::{REQUEST_ID, RequestId};
use super::request::tokens::Tokens;
use super::response::headers::{NO_CACHE, NO_STORE, NOSNIFF, recycle};
use super::response::problem::{Problem, Result};
use super::response::{FullResponse, empty};
use super::routes::{self, NoRoute, RAW_GET, RAW_PUT};
use super::trace;
use super::transport::connection::Application;
use super::transport::response_body::ResponseBody;
use super::transport::response_budget::ResponseBudget;

/// Returns the request handler for a caller that accepts its own connections and passes them to
/// [`connection::serve`](crate::connection::serve).
#[must_use]
pub fn application(
    node: Node,
    limits: Limits,
    responses: Arc<ResponseBudget>,
    stage: watch::Receiver<Stage>,
    tokens: Option<Tokens>,
) -> impl Application {
    let hosts = AllowedHosts::default();
    let app = App::new(&ACTIONS, node, limits, hosts, tokens, responses, stage);
    Router::new(Arc::new(app), None)
}

/// The `hyper` service that each connection holds.
#[derive(Clone)]
pub(crate) struct Router(pub(crate) Arc<Remote>);

impl Router {
    /// Returns the service for a new connection from `address`.
    pub(crate) fn new(app: Arc<App>, address: Option<IpAddr>) -> Self {
        Self(Arc::new(Remote::new(app, address)))
    }
}

/// The route of a request, or the reason why it has none.
type RouteMatch<'a> = std::result::Result<Route<'a>, NoRoute>;

impl Service<Request<Incoming>> for Router {
    type Response = FullResponse;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn call(&self, request: Request<Incoming>) -> ResponseFuture {
        let (remote, app) = (&self.0, &self.0.app);
        let (mut parts, body) = request.into_parts();
        if !is_read(&parts.method) {
            return respond(remote, parts, body, None);
        }
        let headers = KnownHeaders::of(&parts.headers);
        let route = route_of(&parts, &headers);
        let mut exchange = Exchange::start(remote, &parts, &headers, &route);
        let read = match route {
            Ok(route)
                if route.action == RAW_GET
                    && body.is_end_stream()
                    && admit_to_fast_path(remote, &mut exchange.caller, &parts, &headers) =>
            {
                let query = Query::of(&parts.uri, &parts.headers);
                raw::begin(app, &exchange.context(app), &headers, route, query)
            }
            _ => Ok(None),
        };
        let mut chunks = None;
        let mut result = match read {
            Ok(Some(Read::Ready(fetched))) => {
                raw::respond(&parts.method, &headers, fetched, &mut chunks)
            }
            Ok(Some(Read::Pending(read))) => {
                let is_conditional =
                    headers.range.is_some() || preconditions::are_present(&headers);
                return finish_read(remote, parts, exchange, read, is_conditional);
            }
            Ok(None) => return respond(remote, parts, body, Some(exchange)),
            Err(problem) => Err(problem),
        };
        if chunks.is_none() && app.try_reserve(&exchange.caller, &mut result) {
            return ResponseFuture::Ready(Some(exchange.finish(app, &mut parts, result)));
        }
        let remote = Arc::clone(remote);
        ResponseFuture::boxed(async move {
            let app = &remote.app;
            if let Some(chunks) = chunks {
                let context = exchange.context(app);
                result = match admit_read(&remote, &exchange) {
                    Ok(_permit) => stream(app, &context, &parts, result, *chunks).await,
                    Err(problem) => Err(problem),
                };
            }
            app.reserve(&exchange.caller, &mut result).await;
            exchange.finish(app, &mut parts, result)
        })
    }
}

#[inline]
fn route_of<'a>(request: &'a Parts, headers: &KnownHeaders<'a>) -> RouteMatch<'a> {
    let route = routes::find(&request.method, request.uri.path())?;
    Ok(namespace_header::apply(route, headers))
}

/// Identifies the caller of a raw read, and returns whether the read can take the fast path. Any
/// request that might be rejected takes the general path instead.
fn admit_to_fast_path(
    remote: &Remote,
    caller: &mut Caller,
    parts: &Parts,
    headers: &KnownHeaders<'_>,
) -> bool {
    headers.transfer_encoding.is_none()
        && client_hints::check(headers).is_ok()
        && namespace_header::check(headers).is_ok()
        && !remote.app.responses.is_full()
        && (remote.identify(caller, parts.version, &parts.uri, headers)).is_ok()
}

/// Admits a raw read that has begun on the fast path and must wait.
#[inline]
fn admit_read<'a>(remote: &'a Remote, exchange: &Exchange) -> Result<RequestPermit<'a>> {
    let tenant = || exchange.caller.tenant();
    remote.occupy(exchange.version, tenant)?;
    Ok(remote.app.service.admit(RequestKind::Data, tenant)?)
}

/// Completes a raw read that left the fast path because it must wait.
fn finish_read(
    remote: &Arc<Remote>,
    mut parts: Parts,
    exchange: Exchange,
    read: GuardedRead,
    is_conditional: bool,
) -> ResponseFuture {
    let remote = Arc::clone(remote);
    ResponseFuture::boxed(async move {
        let (app, context) = (&remote.app, exchange.context(&remote.app));
        let permit = match admit_read(&remote, &exchange) {
            Ok(permit) => permit,
            Err(mut problem) => {
                problem.error = read.fail(problem.error);
                return exchange.finish(app, &mut parts, Err(problem));
            }
        };
        let mut chunks = None;
        let mut result = match app.service.keys().finish_get(&context, read).await {
            Ok(fetched) => {
                // No other header of the request affects the encoding.
                let headers = match is_conditional {
                    true => KnownHeaders::of(&parts.headers),
                    false => KnownHeaders::default(),
                };
                raw::respond(&parts.method, &headers, fetched, &mut chunks)
            }
            Err(error) => Err(error.into()),
        };
        if let Some(chunks) = chunks {
            result = Box::pin(stream(app, &context, &parts, result, *chunks)).await;
        }
        drop(permit);
        app.reserve(&exchange.caller, &mut result).await;
        exchange.finish(app, &mut parts, result)
    })
}

/// Adds the body of a large value to the `response` to `request`.
async fn stream(
    app: &Arc<App>,
    context: &RequestContext<'_>,
    request: &Parts,
    response: Result<FullResponse>,
    chunks: raw::Chunks,
) -> Result<FullResponse> {
    // Decoding the request again keeps the key out of the state of every small read.
    let route = route_of(request, &KnownHeaders::of(&request.headers));
    let route = route.expect("the read was started with this route");
    let key = params::key(route.key, &mut Query::of(&request.uri, &request.headers))?;
    raw::download(app, context, (route, &key), response?, chunks).await
}

/// The general path. `exchange` is set if the fast path has already looked at the request.
fn respond(
    remote: &Arc<Remote>,
    mut parts: Parts,
    incoming: Incoming,
    mut exchange: Option<Exchange>,
) -> ResponseFuture {
    let remote = Arc::clone(remote);
    // An async block uses its captures in place. An async function would copy its arguments.
    ResponseFuture::boxed(async move {
        let (app, headers) = (&remote.app, &KnownHeaders::of(&parts.headers));
        let route = route_of(&parts, headers);
        let exchange =
            exchange.get_or_insert_with(|| Exchange::start(&remote, &parts, headers, &route));
        let mut body = RequestBody::new(incoming, parts.version, headers);
        if console::owns(&parts) {
            body.discard();
            let result = console::serve(&app.hosts, &parts, headers);
            return exchange.finish(app, &mut parts, result);
        }
        let mut result = match admit(&remote, &mut exchange.caller, &parts, headers, route) {
            Ok((route, _permit)) => {
                let mut call = Call {
                    app,
                    context: exchange.context(app),
                    method: &parts.method,
                    headers,
                    route,
                    query: Query::of(&parts.uri, &parts.headers),
                    body: &mut body,
                };
                // A raw put runs inside this future, which saves it an allocation.
                let mut result = match route.action == RAW_PUT {
                    true => raw::put(&mut call).await,
                    false => handlers::dispatch(&mut call).await,
                };
                review(app, &exchange.caller, route.action, headers, &mut result);
                result
            }
            Err(problem) => Err(problem),
        };
        if result.is_err() {
            body.discard();
        }
        let is_applied = result.is_ok() && exchange.action.is_some_and(Action::is_write);
        app.reserve(&exchange.caller, &mut result).await;
        if is_applied && let Err(problem) = &mut result {
            // Only the memory for the response was missing.
            problem.error = problem.error.clone().with_outcome(Outcome::Applied);
        }
        exchange.finish(app, &mut parts, result)
    })
}

/// Applies the rules that hold for the `result` of every handler.
fn review(
    app: &App,
    caller: &Caller,
    action: &Action,
    headers: &KnownHeaders<'_>,
    result: &mut Result<FullResponse>,
) {
    if let Err(problem) = result {
        // A caller without the role learns nothing else about its request.
        if let Err(denial) = (app.service).check_role(&caller.principal, action.operation) {
            *problem = denial.into();
        }
    } else if !action.checks_preconditions() {
        // The resource has no entity tag.
        match preconditions::evaluate(headers, None) {
            Ok(Verdict::Proceed) => {}
            Ok(Verdict::NotModified) => *result = Ok(empty(StatusCode::NOT_MODIFIED)),
            Err(problem) => *result = Err(problem),
        }
    }
}

/// Checks the host, origin, token, transfer coding, other headers, route, role and server load, in that order.
fn admit<'a>(
    remote: &'a Remote,
    caller: &mut Caller,
    parts: &'a Parts,
    headers: &KnownHeaders<'a>,
    route: RouteMatch<'a>,
) -> Result<(Route<'a>, Option<RequestPermit<'a>>)> {
    if !(route.as_ref()).is_ok_and(|route| route.action.is_health_check()) {
        remote.identify(caller, parts.version, &parts.uri, headers)?;
    }
    check_transfer_encoding(headers)?;
    client_hints::check(headers)?;
    namespace_header::check(headers)?;
    let route = route.map_err(no_route)?;
    let (service, operation) = (&remote.app.service, route.action.operation);
    // INVARIANT access-4: the gate refuses an administrative request once its object is known.
    if let Err(denial) = service.check_role(&caller.principal, operation)
        && !(operation.is_administrative() && service.is_unlogged(caller))
    {
        return Err(denial.into());
    }
    let tenant = || {
        let namespace = params::namespace(route.namespace).unwrap_or_default();
        remote
            .app
            .tenant(caller, route.action, namespace.as_deref())
    };
    if route.action.is_data() || route.action.is_waiting() {
        remote.occupy(parts.version, tenant)?;
    }
    Ok((route, remote.app.admit(route.action, tenant)?))
}

/// Rejects transfer codings other than `chunked` (RFC 9112, section 6.1). `hyper` does not decode
/// them, so the encoded bytes would be stored as the value.
fn check_transfer_encoding(headers: &KnownHeaders<'_>) -> Result<()> {
    let is_chunked = |coding: &HeaderValue| {
        coding.as_bytes().eq_ignore_ascii_case(b"chunked")
            && !headers.is_repeated(&header::TRANSFER_ENCODING)
    };
    if headers.transfer_encoding.is_none_or(is_chunked) {
        return Ok(());
    }
    let detail = "this Transfer-Encoding is not supported; send the body with Content-Length, or \
                  with Transfer-Encoding: chunked alone";
    Err(Problem::new(Code::TransferUnsupported, detail))
}

fn no_route(reason: NoRoute) -> Box<Problem> {
    match reason {
        NoRoute::Path => Problem::new(
            Code::RouteNotFound,
            "no route matches this path; /openapi.json lists all routes",
        ),
        NoRoute::Method(allowed) => {
            let allow =
                HeaderValue::from_str(&allowed).expect("method names are valid in a header");
            let detail = format!("this route accepts only {allowed}");
            Problem::new(Code::MethodNotAllowed, detail).header(header::ALLOW, allow)
        }
    }
}

/// The bookkeeping of one request, from its head to its response.
struct Exchange {
    started_at: Instant,
    id: RequestId,
    caller: Caller,
    action: Option<&'static Action>,
    version: Version,
    hints: ClientHints,
    has_namespace_header: bool,
    trace: Trace,
}

impl Exchange {
    fn start(
        remote: &Remote,
        parts: &Parts,
        headers: &KnownHeaders<'_>,
        route: &RouteMatch<'_>,
    ) -> Self {
        let action = route.as_ref().ok().map(|route| route.action);
        Self {
            started_at: Instant::now(),
            id: remote.app.request_ids.of(headers),
            caller: remote.caller(Protocol::Http, &parts.headers),
            action,
            version: parts.version,
            hints: ClientHints::of(headers),
            has_namespace_header: headers.namespace.is_some(),
            trace: trace::begin(&remote.app, action, headers),
        }
    }

    fn context(&self, app: &App) -> RequestContext<'_> {
        let limit = app.limits.request_timeout;
        let shorter = self.hints.timeout_below(limit);
        let deadline = Deadline::new(self.started_at, shorter.unwrap_or(limit));
        // The connection's timer polls an HTTP/1 request, but too rarely for a shorter timeout. An
        // HTTP/2 request is a separate task.
        let deadline = match (self.version, shorter) {
            (Version::HTTP_2, _) | (_, Some(_)) => deadline,
            _ => deadline.polled_periodically(),
        };
        let on_outage = self.action.map_or(OnOutage::Wait, Action::on_outage);
        RequestContext {
            caller: &self.caller,
            deadline: deadline.with_on_outage(on_outage).tagged(self.trace.tag()),
            request_id: self.id.as_str(),
        }
    }

    /// Turns the result into a response, and records it in the metrics and the log.
    fn finish(&self, app: &App, request: &mut Parts, result: Result<FullResponse>) -> FullResponse {
        if let Err(problem) = &result
            && app.service.is_unlogged(&self.caller)
        {
            let route = route_of(request, &KnownHeaders::of(&request.headers));
            self.log_failure(app, route.ok(), &problem.error);
        }
        recycle(&mut request.headers);
        let method = &request.method;
        let code = result.as_ref().err().map(|problem| problem.code());
        let mut response = result.unwrap_or_else(|problem| {
            app.metrics.record_error(self.action, problem.code());
            let is_write = self.action.is_some_and(Action::is_write);
            problem.into_response(self.id.as_str(), is_write)
        });
        self.record(
            app,
            request,
            code,
            response.status(),
            response.headers_mut(),
        );
        let headers = response.headers_mut();
        headers.append(REQUEST_ID, self.id.to_header());
        headers.insert(header::X_CONTENT_TYPE_OPTIONS, NOSNIFF);
        if code != Some(Code::Unauthorized) {
            self.add_epoch(app, headers);
        }
        if is_read(method) {
            let caching = match self.has_namespace_header {
                true => NO_STORE,
                false => NO_CACHE,
            };
            headers.insert(header::CACHE_CONTROL, caching);
        }
        // On a 304, `Content-Length` would have to be the length of the value.
        if *method == Method::HEAD && response.status() != StatusCode::NOT_MODIFIED {
            strip_body(&mut response);
        }
        response
    }

    /// Records a response in the metrics and the log, and adds a requested trace to its `headers`.
    #[inline]
    fn record(
        &self,
        app: &App,
        request: &Parts,
        code: Option<Code>,
        status: StatusCode,
        headers: &mut HeaderMap,
    ) {
        let took = self.started_at.elapsed();
        let (method, path, status) = (&request.method, || request.uri.path(), status.as_u16());
        if let Some(action) = self.action {
            app.metrics.record_request(action, status, took);
            if action.is_data() {
                app.service
                    .count_request(&self.caller, action.is_write(), code, took);
            }
        }
        if let Some(action) = self.action.filter(|_| self.trace.needs_finish(took)) {
            let request = Finished {
                caller: &self.caller,
                request_id: self.id.as_str(),
                operation: action.operation.name(),
                is_write: action.is_write(),
                started_at: self.started_at,
                took,
                error: code,
            };
            trace::finish(app, &self.trace, &request, headers);
        }
        let (code, id) = (code.map(Code::as_str), || self.id.as_str());
        if status < 500 {
            tracing::debug!(%method, path = path(), status, code, ?took, id = id(), "request");
        } else if let Some(more) = app.failure_log.allow(self.started_at) {
            tracing::warn!(%method, path = path(), status, code, ?took, id = id(), more, "request failed");
        }
    }

    /// Adds the epoch of the ring, if the client has reported another one.
    #[inline]
    fn add_epoch(&self, app: &App, headers: &mut HeaderMap) {
        if let Some(known) = self.hints.epoch
            && let Some(epoch) = app.service.epoch()
            && epoch != known
        {
            headers.insert(EPOCH, epoch.into());
        }
    }

    /// Adds a request that has not reached its operation to the audit log.
    fn log_failure(&self, app: &App, route: Option<Route<'_>>, error: &ServiceError) {
        let namespace = route.and_then(|route| {
            let implied = || implied_namespace(route.action.operation).map(Into::into);
            params::namespace(route.namespace).ok()?.or_else(implied)
        });
        let with_key = route.filter(|route| route.action.names_object() && !route.key.is_empty());
        let key = with_key.and_then(|route| params::key(route.key, &mut Query::new(None)).ok());
        let (operation, target) = (
            self.action.map(|action| action.operation),
            (namespace.as_deref(), key.as_deref()),
        );
        (app.service).log_failure(&self.context(app), operation, target, error);
    }
}

/// Removes the body of a response to `HEAD`, and keeps its length in `Content-Length`.
fn strip_body(response: &mut FullResponse) {
    if let Some(len) = response.body().size_hint().exact() {
        let header = response.headers_mut().entry(header::CONTENT_LENGTH);
        header.or_insert(HeaderValue::from(len));
    }
    *response.body_mut() = ResponseBody::default();
}

/// A response that is ready, or the future that produces it.
#[allow(
    clippy::large_enum_variant,
    reason = "a ready response must not allocate"
)]
pub(crate) enum ResponseFuture {
    Ready(Option<FullResponse>),
    Pending(Pin<Box<dyn Future<Output = FullResponse> + Send>>),
}

impl ResponseFuture {
    #[inline]
    pub(crate) fn boxed(future: impl Future<Output = FullResponse> + Send + 'static) -> Self {
        Self::Pending(Box::pin(future))
    }
}

impl Future for ResponseFuture {
    type Output = Result<FullResponse, Infallible>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut *self {
            Self::Ready(response) => {
                Poll::Ready(Ok(response.take().expect("polled after completion")))
            }
            Self::Pending(future) => future.as_mut().poll(context).map(Ok),
        }
    }
}
