//! An application that responds to every request with the same 1 KiB. It responds to a `PUT` with
//! 204 after reading the body.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::service::Service;
use hyper::{Method, Request, Response, StatusCode};
use ringwood_server::ResponseBody;

static ANSWER: [u8; 1024] = [b'x'; 1024];

#[derive(Clone)]
pub(crate) struct Constant;

impl Service<Request<Incoming>> for Constant {
    type Response = Response<ResponseBody>;
    type Error = Infallible;
    type Future = Answer;

    fn call(&self, request: Request<Incoming>) -> Answer {
        if *request.method() != Method::PUT {
            let answer = Response::new(ResponseBody::from(Bytes::from_static(&ANSWER)));
            return Answer::Now(Some(answer));
        }
        Answer::Later(Box::pin(async move {
            // A truncated body closes the connection, so the error needs no response.
            let _ = request.into_body().collect().await;
            let mut answer = Response::new(ResponseBody::default());
            *answer.status_mut() = StatusCode::NO_CONTENT;
            answer
        }))
    }
}

#[allow(
    clippy::large_enum_variant,
    reason = "a ready response must not allocate"
)]
pub(crate) enum Answer {
    Now(Option<Response<ResponseBody>>),
    Later(Pin<Box<dyn Future<Output = Response<ResponseBody>> + Send>>),
}

impl Future for Answer {
    type Output = Result<Response<ResponseBody>, Infallible>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut *self {
            Self::Now(answer) => Poll::Ready(Ok(answer.take().expect("polled once"))),
            Self::Later(answer) => answer.as_mut().poll(context).map(Ok),
        }
    }
}
