//! Streamed responses: asks a [`Source`] for one message after another.
//!
//! The next message is produced only after the previous one has been sent, so a client that stops
//! reading holds one message of memory. Each message has its own request timeout, and is sent only
//! while the client's token is valid.

use futures_util::future::BoxFuture;
use ringwood_service::Result;
use tokio::time::Instant;

use super::call::Call;
use crate::http::response::FullResponse;
use crate::http::transport::response_body::{NextPart, ResponseBody};

/// The producer of a stream's messages.
pub(super) trait Source: Send + 'static {
    /// Returns the next encoded message, or `None` at the end of the stream.
    fn next(&mut self, call: &Call) -> impl Future<Output = Result<Option<ResponseBody>>> + Send;
}

/// A [`Source`] as a trait object, so that all streams share the compiled code of this module.
pub(super) trait DynSource: Send {
    fn next_boxed<'a>(&'a mut self, call: &'a Call) -> NextMessage<'a>;
}

pub(super) type BoxedSource = Box<dyn DynSource>;
type NextMessage<'a> = BoxFuture<'a, Result<Option<ResponseBody>>>;

impl<S: Source> DynSource for S {
    fn next_boxed<'a>(&'a mut self, call: &'a Call) -> NextMessage<'a> {
        Box::pin(self.next(call))
    }
}

pub(super) fn boxed(source: impl Source) -> BoxedSource {
    Box::new(source)
}

/// Waits for the first message of `source`, and returns the response that streams all of them.
pub(super) async fn respond(mut call: Call, source: Result<BoxedSource>) -> FullResponse {
    let mut source = match source {
        Ok(source) => source,
        Err(error) => return call.fail(&error),
    };
    let first = match advance(&mut call, &mut source).await {
        Ok(first) => first,
        Err(error) => return call.fail(&error),
    };
    let response = call.head(None);
    response.map(|_| chain(call, source, Ok(first)))
}

/// Links a message to the rest of the stream, or ends the stream with its status.
fn chain(call: Call, source: BoxedSource, step: Result<Option<ResponseBody>>) -> ResponseBody {
    match step {
        Ok(Some(message)) => message.followed_by(rest(call, source)),
        end => ResponseBody::default().with_trailers(call.trailers(end.err().as_ref())),
    }
}

fn rest(mut call: Call, mut source: BoxedSource) -> NextPart {
    Box::pin(async move {
        let step = advance(&mut call, &mut source).await;
        chain(call, source, step)
    })
}

async fn advance(call: &mut Call, source: &mut BoxedSource) -> Result<Option<ResponseBody>> {
    call.start_step(Instant::now())?;
    let Some(message) = source.next_boxed(call).await? else {
        return Ok(None);
    };
    // The token may have ended during the wait.
    call.app.service.check_token(call.context().principal())?;
    Ok(Some(call.app.reserve_body(&call.caller, message).await?))
}
