//! A request on its way through a handler, and what most handlers ask of it.

use std::sync::Arc;

use bytes::Bytes;
use hyper::header::HeaderValue;
use ringwood_node::{
    Answered, Consistency, Durability, KeyReply, Namespace, Put, Reply, Request, Step,
};
use ringwood_types::ContextToken;

use crate::http::app::{App, Deadline};
use crate::http::request::body::{Received, RequestBody};
use crate::http::request::headers::Head;
use crate::http::request::params::{self as request, CONTEXT, Query};
use crate::http::response::headers as replicas;
use crate::http::response::problem::{Code, Problem, Result};
use crate::http::routes::Route;

/// A request on its way through a handler.
pub(crate) struct Call<'a> {
    pub(crate) app: &'a App,
    pub(crate) head: Head<'a>,
    pub(crate) route: Route<'a>,
    pub(crate) query: Query<'a>,
    pub(crate) body: &'a mut RequestBody,
    pub(crate) deadline: Deadline,
}

/// What every write to one key says.
pub(crate) struct Target {
    pub(crate) namespace: Arc<Namespace>,
    pub(crate) key: Bytes,
    pub(crate) context: Option<String>,
    pub(crate) terms: Terms,
}

/// What every write says of how it is done.
#[derive(Clone, Copy)]
pub(crate) struct Terms {
    pub(crate) consistency: Consistency,
    pub(crate) durability: Option<Durability>,
}

impl<'a> Call<'a> {
    /// Checks what all writes to one key have in common.
    ///
    /// # Errors
    /// 400, 404, 415, 422, 503, by what is wrong.
    pub(crate) fn target(&mut self) -> Result<Target> {
        let namespace = self.app.namespace(&self.route)?;
        self.target_in(namespace)
    }

    /// The same, in a namespace that the route does not name.
    ///
    /// # Errors
    /// As there.
    pub(crate) fn target_in(&mut self, namespace: Arc<Namespace>) -> Result<Target> {
        let key = Bytes::copy_from_slice(&request::key(self.route.key, &mut self.query)?);
        let terms = self.terms()?;
        Ok(Target {
            namespace,
            key,
            context: context(&self.head)?,
            terms,
        })
    }

    /// Checks what all writes of data have in common.
    ///
    /// # Errors
    /// As [`Call::target`].
    pub(crate) fn terms(&mut self) -> Result<Terms> {
        let consistency = request::consistency(&self.head, &mut self.query)?;
        request::refuse_conditions(&self.head)?;
        refuse_encoding(&self.head)?;
        Ok(Terms {
            consistency,
            durability: request::durability(&mut self.query)?,
        })
    }

    /// Reads a body that may be one value.
    ///
    /// # Errors
    /// [`Code::ValueTooLarge`], or as [`RequestBody::read`].
    pub(crate) async fn read_value(&mut self, room: usize) -> Result<Received> {
        let limits = &self.app.limits;
        let limit = limits.value_len.saturating_add(room);
        let received = self
            .body
            .read(limit, Code::ValueTooLarge, limits, &self.app.bodies)
            .await?;
        self.count_from_here(received.was_awaited);
        Ok(received)
    }

    /// Reads a body of JSON.
    ///
    /// # Errors
    /// [`Code::BodyTooLarge`], or as [`RequestBody::read`].
    pub(crate) async fn read_json(&mut self) -> Result<Received> {
        refuse_encoding(&self.head)?;
        let limits = &self.app.limits;
        let received = self
            .body
            .read(
                limits.batch_len,
                Code::BodyTooLarge,
                limits,
                &self.app.bodies,
            )
            .await?;
        self.count_from_here(received.was_awaited);
        Ok(received)
    }

    /// The time for an answer begins when the whole request is there.
    pub(crate) fn count_from_here(&mut self, waited: bool) {
        if waited {
            self.deadline = self.deadline.restarted(&self.app.limits);
        }
    }

    /// Sets a key and waits for it.
    ///
    /// # Errors
    /// The node's.
    pub(crate) async fn put(&mut self, target: Target, put: Put) -> Result<KeyReply> {
        let request = Request::Put {
            namespace: target.namespace,
            put,
            durability: target.terms.durability,
        };
        self.write(target.terms.consistency, request).await
    }

    /// Removes a key and waits for it.
    ///
    /// # Errors
    /// The node's.
    pub(crate) async fn delete(&mut self, target: Target) -> Result<KeyReply> {
        let request = Request::Delete {
            namespace: target.namespace,
            key: target.key,
            context: target.context,
            durability: target.terms.durability,
        };
        self.write(target.terms.consistency, request).await
    }

    /// Does a write of one key and waits for it.
    ///
    /// # Errors
    /// The node's.
    pub(crate) async fn write(
        &mut self,
        consistency: Consistency,
        request: Request,
    ) -> Result<KeyReply> {
        let held_back = self.app.slow_down().await;
        self.count_from_here(held_back);
        let node = &self.app.node;
        let step = node.step(node.now(), consistency, request);
        key_reply(self.finish(step).await?)
    }

    /// Waits for a step's reply.
    ///
    /// # Errors
    /// As [`App::finish`].
    pub(crate) async fn finish(&self, step: Step) -> Result<Reply> {
        self.app.finish(step, self.deadline).await
    }
}

/// The reply about one key.
///
/// # Errors
/// [`Code::Internal`] for any other: a mistake of ours.
pub(crate) fn key_reply(reply: Reply) -> Result<KeyReply> {
    match reply {
        Reply::Key(reply) => Ok(reply),
        _ => Err(misfit()),
    }
}

/// What is told of a key without a value. With its context, whoever sets it again takes the place of what was
/// deleted.
pub(crate) fn not_found(context: Option<ContextToken>, answered: &Answered) -> Box<Problem> {
    let mut problem = Problem::new(Code::KeyNotFound, "the key has no value");
    if let Some(context) = context {
        let context = HeaderValue::from_str(context.as_str()).expect("base64 fits a header");
        problem = problem.header(CONTEXT, context);
    }
    for (name, value) in replicas::headers(answered) {
        problem = problem.header(name, value);
    }
    problem
}

/// A reply that does not fit its request: a mistake of ours.
pub(crate) fn misfit() -> Box<Problem> {
    tracing::error!("a reply of the node does not fit its request");
    Problem::new(Code::Internal, "the node's reply does not fit the request")
}

/// The causal context that a write brings along.
pub(crate) fn context(head: &Head<'_>) -> Result<Option<String>> {
    let given = head
        .context
        .map(|context| context.to_str().map(str::to_owned));
    given.transpose().map_err(|_| {
        Problem::new(
            Code::ContextInvalid,
            format!("{CONTEXT} is not one that was given out"),
        )
    })
}

/// What came compressed would be stored, and given out, without anybody knowing.
fn refuse_encoding(head: &Head<'_>) -> Result<()> {
    let is_plain = |encoding: &HeaderValue| encoding.as_bytes().eq_ignore_ascii_case(b"identity");
    if head.content_encoding.is_none_or(is_plain) && !head.coding_repeated {
        return Ok(());
    }
    Err(Problem::new(
        Code::EncodingUnsupported,
        "send the bytes without Content-Encoding, or as a value of their own Content-Type",
    ))
}
