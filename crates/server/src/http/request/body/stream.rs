//! Reads a request body piece by piece, for the upload of a large value.
//!
//! The minimum rate applies to the whole body, but only while the server is waiting for it. The time
//! in which the server stores chunks or waits for memory does not count against the client.

use std::mem::take;

use bytes::{Bytes, BytesMut};
use ringwood_service::admission::{ChunkMemory, Reservation};
use ringwood_service::data::ValueSource;
use tokio::time::Instant;

use super::{Pace, Received, RequestBody, cover};
use crate::http::limits::Limits;
use crate::http::response::problem::Result;

/// The unread rest of a request body.
pub(crate) struct BodyStream<'a> {
    limits: &'a Limits,
    memory: ChunkMemory<'a>,
    body: &'a mut RequestBody,
    /// Bytes that have arrived and have not been returned.
    pending: Bytes,
    /// The memory of the bytes that were read before the stream began.
    prefix_memory: Option<Reservation>,
    received: usize,
    pace: Option<Pace>,
    /// The time at which the server stopped waiting for the client.
    paused_at: Instant,
}

impl<'a> BodyStream<'a> {
    /// Continues a body of which `prefix` has been read.
    pub(crate) fn new(
        limits: &'a Limits,
        memory: ChunkMemory<'a>,
        body: &'a mut RequestBody,
        prefix: Option<Received>,
    ) -> Self {
        let (pending, prefix_memory) =
            prefix.map_or_else(Default::default, |one| (one.bytes, one._reservation));
        Self {
            limits,
            memory,
            body,
            received: pending.len(),
            pending,
            prefix_memory,
            pace: None,
            paused_at: Instant::now(),
        }
    }

    /// Reads the next `len` bytes, or fewer if the body ends first.
    pub(crate) async fn read(&mut self, len: usize) -> Result<Received> {
        let (mut bytes, mut reservation) = (BytesMut::new(), None);
        while bytes.len() < len
            && let Some(mut data) = self.data().await?
        {
            self.pending = data.split_off(data.len().min(len - bytes.len()));
            let received = bytes.len() + data.len();
            self.cover(&mut reservation, received, len).await?;
            bytes.extend_from_slice(&data);
        }
        Ok(Received {
            bytes: bytes.freeze(),
            was_awaited: true,
            _reservation: reservation,
        })
    }

    /// Grows `reservation` to cover the `len` bytes of a buffer that is expected to reach `max_len`.
    pub(crate) async fn cover(
        &mut self,
        reservation: &mut Option<Reservation>,
        len: usize,
        max_len: usize,
    ) -> Result<()> {
        cover(reservation, len, max_len, self.limits, self.memory.total).await
    }

    /// Returns the next bytes, or `None` at the end of the body.
    async fn data(&mut self) -> Result<Option<Bytes>> {
        if !self.pending.is_empty() {
            return Ok(Some(take(&mut self.pending)));
        }
        self.prefix_memory = None;
        if let Some(pace) = &mut self.pace {
            pace.waited(self.paused_at.elapsed());
        }
        let (limits, memory) = (self.limits, self.memory);
        let is_contended = || memory.is_contended();
        let data = (self.body).frame(&mut self.pace, limits, self.received, &is_contended);
        let data = data.await?;
        self.received += data.as_ref().map_or(0, Bytes::len);
        self.paused_at = Instant::now();
        Ok(data)
    }
}

impl ValueSource for BodyStream<'_> {
    async fn next(&mut self) -> ringwood_service::Result<Option<Bytes>> {
        Ok(self.data().await?)
    }
}
