//! Builds the responses of the RPC server, and writes them to their connection.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use ringwood_wire::frame::Frame;
use ringwood_wire::kind::NotUnderstood;
use ringwood_wire::{Encoded, Kind};
use tokio::sync::{OwnedSemaphorePermit, mpsc};

use super::connection::{self, Writer};
use super::error::ConnectionError;
use super::inline::InlineSlot;
use super::{CALL_OVERHEAD, WRITE_LEN, cost};

/// A response that waits to be written.
pub(super) struct PendingResponse {
    frame: Frame,
    /// Its share of the connection's memory budget. `None` for responses that are generated
    /// immediately.
    _permit: Option<OwnedSemaphorePermit>,
}

impl From<Frame> for PendingResponse {
    fn from(frame: Frame) -> Self {
        Self {
            frame,
            _permit: None,
        }
    }
}

/// Builds a response and reserves its memory until it is written. If the budget is exhausted, the
/// response is replaced by `AnswerDropped`.
pub(super) fn reserve_response(
    number: u64,
    kind: Kind,
    answer: Option<Vec<u8>>,
    mut permit: OwnedSemaphorePermit,
) -> PendingResponse {
    // A small response fits in the overhead that its request has already reserved.
    let len = answer
        .as_ref()
        .map_or(0, Vec::len)
        .saturating_sub(CALL_OVERHEAD);
    let held = u32::try_from(permit.num_permits()).unwrap_or(u32::MAX);
    let more = cost(len).saturating_sub(held);
    let frame = match Arc::clone(permit.semaphore()).try_acquire_many_owned(more) {
        Ok(more) => {
            permit.merge(more);
            response(number, kind, answer)
        }
        Err(_) => empty_response(Kind::AnswerDropped, number),
    };
    PendingResponse {
        frame,
        _permit: Some(permit),
    }
}

pub(super) fn response(number: u64, kind: Kind, answer: Option<Vec<u8>>) -> Frame {
    match (kind.answer(), answer) {
        (_, Some(payload)) if payload.len() > Frame::PAYLOAD_LEN_MAX => {
            empty_response(Kind::AnswerDropped, number)
        }
        (Some(kind), Some(payload)) => Frame {
            head: kind.head(number, true),
            payload,
        },
        _ => {
            let kind = kind.number();
            not_understood(number, &NotUnderstood::NotAnswered { kind })
        }
    }
}

pub(super) fn not_understood(number: u64, why: &NotUnderstood) -> Frame {
    Frame {
        head: Kind::NotUnderstood.head(number, true),
        payload: why.to_vec(),
    }
}

/// Builds a response without a payload.
pub(super) fn empty_response(kind: Kind, number: u64) -> Frame {
    Frame {
        head: kind.head(number, true),
        payload: Vec::new(),
    }
}

pub(super) async fn send_responses(
    write: &mut Writer,
    inline: &InlineSlot<PendingResponse>,
    mut pending: mpsc::Receiver<PendingResponse>,
) -> ConnectionError {
    let mut bytes = Vec::new();
    loop {
        let next = poll_fn(|context| match inline.take() {
            Some(response) => Poll::Ready(Some(response)),
            None => pending.poll_recv(context),
        });
        let Some(first) = next.await else {
            return ConnectionError::Closed;
        };
        first.frame.write(&mut bytes);
        connection::yield_for_batching(&first.frame.head).await;
        while bytes.len() < WRITE_LEN
            && let Ok(next) = pending.try_recv()
        {
            next.frame.write(&mut bytes);
        }
        // The write times out, because a peer that does not read its responses holds memory here.
        if let Err(why) = connection::write(write, &mut bytes).await {
            return why;
        }
    }
}
