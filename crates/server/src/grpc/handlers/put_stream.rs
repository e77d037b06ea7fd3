//! Handler for `KvService.PutStream`.
//!
//! The handler collects the value until it is too large to be stored in one piece. A value that ends
//! before that is an ordinary put.

use std::mem::take;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use ringwood_api::error::Code;
use ringwood_proto::v1 as pb;
use ringwood_service::admission::{RequestPermit, Reservation, Tenant};
use ringwood_service::data::ValueSource;
use ringwood_service::{Result, ServiceError};
use ringwood_strong::model::limits;
use tokio::time::Instant;

use super::{kv, values};
use crate::grpc::call::Call;
use crate::grpc::message;
use crate::http::request::body::{BodyStream, Received, RequestBody};

/// The size limit of one message: 4 MiB of data, and room for the other fields.
const MESSAGE_LEN_MAX: usize = (4 << 20) + (256 << 10);
/// The limit on the fields of one message, of which only the checks repeat.
const FIELDS_MAX: usize = 2 * limits::OPERATIONS_MAX;

pub(in crate::grpc) async fn run(
    call: &mut Call,
    body: &mut RequestBody,
    permit: Option<&mut RequestPermit<'_>>,
) -> Result<pb::PutResponse> {
    let app = Arc::clone(&call.app);
    let mut stream = BodyStream::new(&app.limits, app.upload_memory(Tenant::NODE), body, None)
        .taking_turns(&app.turns);
    stream.find_tenant(|start| call.tenant_of(start)).await?;
    let (mut request, mut pieces) = Pieces::open(stream).await?;
    let namespace = call.namespace_of(&request.namespace, &request.key)?;
    let tenant = call.caller.tenant();
    permit.map_or(Ok(()), |permit| permit.transfer(|| tenant))?;
    let size = pieces.size;
    let limit = app.service.value_len_max(&namespace);
    let is_large = size.is_some_and(|size| size > limit as u64) || pieces.collect(limit).await?;
    call.start_step(Instant::now())?;
    if !is_large {
        request.value = take(&mut pieces.pending);
        return kv::put(call, request).await;
    }
    let (writer, put) = kv::decode_put(call.keys(&namespace), request)?;
    let (context, memory) = (call.context(), app.upload_memory(tenant));
    let uploaded = writer.upload(&context, (put, size), &mut pieces, memory);
    values::put(uploaded.await?)
}

/// The data of the client's messages.
struct Pieces<'a> {
    body: BodyStream<'a>,
    /// Data that has arrived and has not been returned.
    pending: Bytes,
    /// The memory of the latest message, and of the collected data.
    memory: (Received, Option<Reservation>),
    size: Option<u64>,
    received: u64,
    has_last: bool,
}

impl<'a> Pieces<'a> {
    /// Reads the first message, and returns its description of the write.
    async fn open(mut body: BodyStream<'a>) -> Result<(pb::PutRequest, Self)> {
        let first = message::receive(&mut body, MESSAGE_LEN_MAX, FIELDS_MAX).await?;
        let (first, memory): (pb::PutStreamRequest, _) =
            first.ok_or_else(|| invalid("the call has no request message"))?;
        let request = pb::PutRequest {
            namespace: first.namespace,
            key: first.key,
            value: Bytes::new(),
            content_type: first.content_type,
            ttl: first.ttl,
            context: first.context,
            checks: first.checks,
            lease_id: first.lease_id,
            options: first.options,
        };
        let pieces = Self {
            body,
            received: first.data.len() as u64,
            pending: first.data,
            memory: (memory, None),
            size: first.size,
            has_last: first.last,
        };
        Ok((request, pieces))
    }

    /// Gathers the data in `pending` until the value ends or exceeds `limit`. Returns whether it does.
    async fn collect(&mut self, limit: usize) -> Result<bool> {
        let (mut value, mut reservation) = (BytesMut::new(), None);
        while value.len() <= limit
            && let Some(data) = self.next().await?
        {
            let len = value.len() + data.len();
            self.body.cover(&mut reservation, len, limit).await?;
            value.extend_from_slice(&data);
        }
        (self.pending, self.memory.1) = (value.freeze(), reservation);
        Ok(self.pending.len() > limit)
    }

    /// Checks that the stream, which has ended, holds the whole value.
    fn check_end(&self) -> Result<()> {
        let received = self.received;
        let detail = match self.size {
            Some(size) if size == received => return Ok(()),
            None if self.has_last => return Ok(()),
            Some(size) => format!("the stream has {received} bytes, but its `size` is {size}"),
            None => format!("the stream ended after {received} bytes, without `size` or `last`"),
        };
        Err(ServiceError::new(Code::BodyIncomplete, detail))
    }
}

impl ValueSource for Pieces<'_> {
    async fn next(&mut self) -> Result<Option<Bytes>> {
        while self.pending.is_empty() {
            self.memory = (Received::default(), None);
            self.body.shrink_turn(self.received);
            let next = message::receive(&mut self.body, MESSAGE_LEN_MAX, FIELDS_MAX).await?;
            let Some((mut next, memory)): Option<(pb::PutStreamRequest, _)> = next else {
                return self.check_end().map(|()| None);
            };
            if std::mem::replace(&mut self.has_last, take(&mut next.last)) {
                return Err(invalid("a message follows the one that has set `last`"));
            }
            (self.pending, self.memory.0) = (take(&mut next.data), memory);
            self.received += self.pending.len() as u64;
            if next != pb::PutStreamRequest::default() {
                return Err(invalid(
                    "only the first message may set fields other than `data` and `last`",
                ));
            }
        }
        Ok(Some(take(&mut self.pending)))
    }
}

fn invalid(detail: &'static str) -> ServiceError {
    ServiceError::new(Code::MessageInvalid, detail)
}
