//! From a request to its answer: one place that routes, bounds, counts and logs.
//!
//! It stands above the handlers, and is the only one that names them all. A raw `GET` whose value is
//! in memory is answered in [`Handler::call`](hyper::service::Service::call) itself: no future is
//! made, no timer is set, and it never leaves its thread. Everything else is a boxed future, so that
//! idle connections stay small.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use hyper::body::{Body, Incoming};
use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use hyper::service::Service;
use hyper::{Method, Request, Version as HttpVersion};
use ringwood_env::SystemClock;
use ringwood_node::{Node, Step};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::cluster;
use crate::config::Limits;
use crate::http::app::{App, Deadline, FullResponse, no_room};
use crate::http::handlers::batch;
use crate::http::handlers::call::Call;
use crate::http::handlers::counters;
use crate::http::handlers::kv;
use crate::http::handlers::meta as service;
use crate::http::handlers::namespaces;
use crate::http::handlers::node as admin;
use crate::http::handlers::raw;
use crate::http::handlers::sets;
use crate::http::request::allowed_hosts::Hosts;
use crate::http::request::body::RequestBody;
use crate::http::request::headers::Head;
use crate::http::request::params::Query;
use crate::http::request::request_id::{REQUEST_ID, RequestId};
use crate::http::request::tokens::Tokens;
use crate::http::response::problem::{Code, Outcome, Problem, Result};
use crate::http::routes::{self as route, Action, NoRoute, Route};
use crate::http::transport::connection::{Application, Stage};
use crate::http::transport::response_body::AnswerBody;
use crate::http::transport::response_budget::Answers;
use ringwood_service::admission::Counted;

/// What an answer is, it says: a browser must not make a page of what was stored as text.
const NOSNIFF: HeaderValue = HeaderValue::from_static("nosniff");

impl App {
    async fn handle(
        &self,
        parts: &Parts,
        head: Head<'_>,
        route: Route<'_>,
        body: &mut RequestBody,
        deadline: Deadline,
    ) -> Result<FullResponse> {
        let _at_work = match route.action.serves_data() {
            false => None,
            true if self.answers.are_full() => return Err(no_room()),
            true => Some(self.enter()?),
        };
        let call = Call {
            app: self,
            head,
            route,
            query: Query::new(parts.uri.query()),
            body,
            deadline,
        };
        match route.action {
            Action::RawGet => raw::get(call).await,
            Action::RawPut => raw::put(call).await,
            Action::RawDelete => raw::delete(call).await,
            Action::JsonGet => kv::get(call).await,
            Action::JsonPut => kv::put(call).await,
            Action::JsonDelete => kv::delete(call).await,
            Action::Scan => kv::scan(call).await,
            Action::Batch => batch::run(call).await,
            Action::CounterGet => counters::get(call).await,
            Action::CounterCount => counters::count(call).await,
            Action::CounterDelete => counters::delete(call).await,
            Action::SetGet => sets::get(call).await,
            Action::SetChange => sets::change(call).await,
            Action::NamespaceList => namespaces::list(call).await,
            Action::NamespaceCreate => namespaces::create(call).await,
            Action::NamespaceGet => namespaces::get(call).await,
            Action::NamespaceSet => namespaces::set(call).await,
            Action::NamespaceDrop => namespaces::drop(call).await,
            Action::ClusterGet => cluster::show::summary(call).await,
            Action::ClusterNodes => cluster::show::nodes(call).await,
            Action::ClusterPartitions => cluster::show::partitions(call).await,
            Action::ClusterMoves => cluster::show::moves(call).await,
            Action::ClusterWhere => cluster::find::find(call).await,
            Action::ClusterPlan => cluster::change::plan(call).await,
            Action::ClusterApply => cluster::change::apply(call).await,
            Action::ClusterLeave => cluster::change::leave(call).await,
            Action::ClusterRemove => cluster::change::remove(call).await,
            Action::ClusterReplace => cluster::change::replace(call).await,
            Action::ClusterAcceptLoss => cluster::change::accept_loss(call).await,
            Action::ClusterRebalance => cluster::change::rebalance(call).await,
            Action::ClusterCancel => cluster::change::cancel(call).await,
            Action::ClusterRepair => cluster::repair(call).await,
            Action::ClusterStay => cluster::change::stay(call).await,
            Action::ClusterSettings => cluster::change::settings(call).await,
            Action::ClusterSet => cluster::change::set(call).await,
            Action::NodeGet => admin::get(call),
            Action::NodeCheckpoint => admin::checkpoint(call).await,
            Action::NodeVerify => admin::verify(call).await,
            Action::Live => service::live(call),
            Action::Ready => service::ready(call).await,
            Action::Metrics => service::metrics(call).await,
            Action::OpenApi => service::openapi(call),
            Action::Welcome => service::welcome(call),
        }
    }

    /// Counts a request as at work until the guard goes.
    fn enter(&self) -> Result<Counted<'_>> {
        let limit = self.limits.requests;
        Counted::below(&self.metrics.requests_at_work, limit).ok_or_else(|| {
            Problem::new(
                Code::Overloaded,
                format!("{limit} requests are at work already"),
            )
        })
    }

    /// Where a request goes that may come in.
    fn admit<'a>(&self, parts: &'a Parts, head: &Head<'a>, place: Place<'a>) -> Result<Route<'a>> {
        let host = self.hosts.check(parts.version, &parts.uri, head)?;
        check_origin(head, host)?;
        // INVARIANT token-1
        if !matches!(&place, Ok(route) if route.action.tells_health()) {
            self.check_token(head)?;
        }
        check_coding(head)?;
        place.map_err(no_route)
    }

    fn check_token(&self, head: &Head<'_>) -> Result<()> {
        let Some(tokens) = &self.tokens else {
            return Ok(());
        };
        tokens.check(head).map_err(|why| {
            let detail = format!(
                "this server answers requests with one of its tokens, and {why}; send `Authorization: Bearer TOKEN` \
                 (`ringwood` does with --token-file)"
            );
            let scheme = HeaderValue::from_static("Bearer");
            Problem::new(Code::Unauthorized, detail).header(header::WWW_AUTHENTICATE, scheme)
        })
    }

    /// `begun`: what is known of it already.
    async fn answer(&self, request: Request<Incoming>, begun: Option<Begun>) -> FullResponse {
        let (parts, incoming) = request.into_parts();
        let head = Head::of(&parts.headers);
        let found = route::find(&parts.method, parts.uri.path());
        let begun = begun.unwrap_or_else(|| self.begin(&head, parts.version, &found));
        let mut body = RequestBody::new(incoming, parts.version, &head);
        let deadline = self.deadline_of(&begun);
        let result = match self.admit(&parts, &head, found) {
            Ok(route) => self.handle(&parts, head, route, &mut body, deadline).await,
            Err(problem) => Err(problem),
        };
        if result.is_err() {
            body.discard();
        }
        let result = self.share(result).await;
        self.conclude(&parts.method, parts.uri.path(), begun, result)
    }

    /// As [`App::answer`], for a raw read that waits for the disk.
    async fn answer_read(&self, parts: Parts, begun: Begun, step: Step) -> FullResponse {
        let result = match self.enter() {
            Ok(_at_work) => {
                let head = Head::of(&parts.headers);
                raw::finish(self, &head, step, self.deadline_of(&begun)).await
            }
            Err(problem) => Err(problem),
        };
        let result = self.share(result).await;
        self.conclude(&parts.method, parts.uri.path(), begun, result)
    }

    /// Turns a result into the response, counts it and logs it.
    fn conclude(
        &self,
        method: &Method,
        path: &str,
        begun: Begun,
        result: Result<FullResponse>,
    ) -> FullResponse {
        let code = result.as_ref().err().map(|problem| problem.code);
        let mut response = result.unwrap_or_else(|problem| {
            self.metrics.problem(problem.code);
            let outcome = match begun.action.is_some_and(Action::writes) {
                true => Some(problem.outcome.unwrap_or(Outcome::NotApplied)),
                false => None,
            };
            problem
                .with_outcome(outcome)
                .into_response(begun.id.as_str())
        });
        let took = begun.at.elapsed();
        let status = response.status().as_u16();
        if let Some(action) = begun.action {
            self.metrics.request(action, status, took);
        }
        let code = code.map(Code::as_str);
        if status >= 500 {
            if let Some(more) = self.failures_told.say(begun.at) {
                let id = begun.id.as_str();
                tracing::warn!(%method, path, status, code, ?took, id, more, "request failed");
            }
        } else {
            let id = || begun.id.as_str();
            tracing::debug!(%method, path, status, code, ?took, id = id(), "request");
        }
        let headers = response.headers_mut();
        headers.insert(REQUEST_ID, begun.id.into_header());
        headers.insert(header::X_CONTENT_TYPE_OPTIONS, NOSNIFF);
        if *method == Method::HEAD {
            drop_body(&mut response);
        }
        response
    }

    fn begin(&self, head: &Head<'_>, version: HttpVersion, place: &Place<'_>) -> Begun {
        Begun {
            at: Instant::now(),
            id: self.request_ids.of(head),
            action: place.as_ref().ok().map(|route| route.action),
            version,
        }
    }

    /// Requests of HTTP/2 are tasks of their own, which their connection's timer does not wake.
    fn deadline_of(&self, begun: &Begun) -> Deadline {
        let watched = begun.version != HttpVersion::HTTP_2;
        Deadline::new(begun.at, &self.limits, watched)
    }
}

/// What is known of a request before it is handled.
struct Begun {
    at: Instant,
    id: RequestId,
    action: Option<Action>,
    version: HttpVersion,
}

/// A request's place in the table, if it has one.
type Place<'a> = std::result::Result<Route<'a>, NoRoute>;

fn no_route(why: NoRoute) -> Box<Problem> {
    match why {
        NoRoute::Path => Problem::new(
            Code::RouteNotFound,
            "no such route; GET / names the first ones, /openapi.json all of them",
        ),
        NoRoute::Method(allowed) => {
            let allow = HeaderValue::from_str(&allowed).expect("methods are tokens");
            Problem::new(
                Code::MethodNotAllowed,
                format!("this route takes {allowed}"),
            )
            .header(header::ALLOW, allow)
        }
    }
}

/// A browser names the page that sends a request: to a server without tokens, any page that its user
/// looks at could write to a server on the same machine.
fn check_origin(head: &Head<'_>, host: &[u8]) -> Result<()> {
    let Some(origin) = head.origin else {
        return Ok(());
    };
    match origin.as_bytes().strip_prefix(b"http://") {
        Some(from) if from == host => Ok(()),
        _ => Err(Problem::new(
            Code::OriginForbidden,
            "the request comes from a web page of another origin",
        )),
    }
}

/// The protocol takes chunks apart, and no other coding: what is left would be taken for the body. Being
/// told, a client can send it plainly (RFC 9112, 6.1).
fn check_coding(head: &Head<'_>) -> Result<()> {
    match head.transfer_encoding {
        None => Ok(()),
        Some(coding)
            if coding.as_bytes().eq_ignore_ascii_case(b"chunked") && !head.coding_repeated =>
        {
            Ok(())
        }
        Some(_) => Err(Problem::new(
            Code::TransferUnsupported,
            "send the body with Content-Length, or with Transfer-Encoding: chunked and nothing else",
        )),
    }
}

/// Leaves of a response what `HEAD` asks for.
fn drop_body(response: &mut FullResponse) {
    let len = response.body().size_hint().exact().unwrap_or(0);
    let headers = response.headers_mut();
    if !headers.contains_key(header::CONTENT_LENGTH) {
        headers.insert(header::CONTENT_LENGTH, HeaderValue::from(len));
    }
    *response.body_mut() = AnswerBody::default();
}

/// What answers the requests of connections that somebody else accepts: pass it to
/// [`connection::serve`](crate::http::transport::connection::serve).
#[must_use]
pub fn application(
    node: Node,
    limits: Limits,
    answers: Arc<Answers>,
    stage: watch::Receiver<Stage>,
    tokens: Option<Tokens>,
) -> impl Application {
    let hosts = Hosts::default();
    Handler(Arc::new(App::new(
        node,
        limits,
        hosts,
        tokens,
        answers,
        &SystemClock,
        stage,
    )))
}

/// The application, as connections hold it.
#[derive(Clone)]
pub(crate) struct Handler(pub(crate) Arc<App>);

impl Service<Request<Incoming>> for Handler {
    type Response = FullResponse;
    type Error = Infallible;
    type Future = Answer;

    fn call(&self, mut request: Request<Incoming>) -> Answer {
        let app = &self.0;
        if !matches!(*request.method(), Method::GET | Method::HEAD) {
            return Answer::later(app, request, None);
        }
        let head = Head::of(request.headers());
        let found = route::find(request.method(), request.uri().path());
        let begun = app.begin(&head, request.version(), &found);
        let read = match found {
            Ok(route) if route.action == Action::RawGet => raw::begin(app, &head, &request, route),
            _ => raw::Begun::Uncommon,
        };
        match read {
            raw::Begun::Answered(result) => {
                // The map of the request serves the answer, and the connection's next request.
                let mut headers = std::mem::take(request.headers_mut());
                headers.clear();
                let mut result = result.map(|found| found.into_response(headers));
                if !app.fits(&mut result) {
                    let app = Arc::clone(app);
                    let (parts, _) = request.into_parts();
                    return Answer::Later(Box::pin(async move {
                        let result = app.share(result).await;
                        app.conclude(&parts.method, parts.uri.path(), begun, result)
                    }));
                }
                let (method, path) = (request.method(), request.uri().path());
                Answer::Now(Some(app.conclude(method, path, begun, result)))
            }
            raw::Begun::Waiting(step) => {
                let app = Arc::clone(app);
                let (parts, _) = request.into_parts();
                Answer::Later(Box::pin(async move {
                    app.answer_read(parts, begun, step).await
                }))
            }
            raw::Begun::Uncommon => Answer::later(app, request, Some(begun)),
        }
    }
}

/// A response that is there, or on its way.
pub(crate) enum Answer {
    Now(Option<FullResponse>),
    Later(Pin<Box<dyn Future<Output = FullResponse> + Send>>),
}

impl Answer {
    fn later(app: &Arc<App>, request: Request<Incoming>, begun: Option<Begun>) -> Self {
        let app = Arc::clone(app);
        Self::Later(Box::pin(async move { app.answer(request, begun).await }))
    }
}

impl Future for Answer {
    type Output = Result<FullResponse, Infallible>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut *self {
            Self::Now(response) => {
                Poll::Ready(Ok(response.take().expect("polled after it was ready")))
            }
            Self::Later(answer) => answer.as_mut().poll(context).map(Ok),
        }
    }
}
