//! Handler for `KvService.Batch`. An item that cannot be decoded fails alone, and the other items
//! still run.

use pb::batch_item::Operation;
use pb::batch_result::Result as Reply;
use ringwood_api::json::WriteStatus;
use ringwood_node::{BatchItem, Put};
use ringwood_proto::v1 as pb;
use ringwood_service::data::{Committed, ItemResult, StrongBatch};
use ringwood_service::{Result, ServiceError};
use ringwood_strong::model::OpResult;

use super::options::{self, non_empty};
use super::values;
use crate::grpc::call::Call;
use crate::grpc::status;

pub(in crate::grpc) async fn run(
    call: &Call,
    request: pb::BatchRequest,
) -> Result<pb::BatchResponse> {
    let (context, namespace) = (call.context(), call.namespace(&request.namespace)?);
    let items: Vec<_> = request.items.into_iter().map(decode).collect();
    let gets = items.iter().filter(|item| is_get(item)).count();
    call.reserve_response(gets, items.len()).await?;
    let valid = items.iter().flatten().cloned().collect();
    let check_size = |reply: Result<Reply>| {
        if let (Ok(Reply::Get(found)), false) = (&reply, request.report_large) {
            values::reject_large(&found.values)?;
        }
        reply
    };
    if let Some(strong) = call.if_strong(&namespace) {
        let write = options::idempotent_write(request.options)?;
        let done = strong.batch(&context, valid, write).await?;
        return Ok(pb::BatchResponse {
            replayed: done.replayed,
            ..report(items, strong_replies(done).map(check_size))
        });
    }
    let options = options::eventual_write(request.options)?;
    let kv = call.app.service.kv();
    let results = kv.batch(&context, namespace, valid, options).await?.items;
    let replies = results.into_iter().map(|one| one.map(eventual_reply));
    Ok(report(items, replies.map(check_size)))
}

fn decode(item: pb::BatchItem) -> Result<BatchItem> {
    let missing = || options::invalid("the item needs one of get, put and delete");
    Ok(match item.operation.ok_or_else(missing)? {
        Operation::Get(get) => BatchItem::Get { key: get.key },
        Operation::Put(put) => BatchItem::Put(Put {
            key: put.key,
            value: put.value,
            content_type: non_empty(put.content_type),
            ttl: options::ttl(put.ttl)?,
            context: non_empty(put.context),
        }),
        Operation::Delete(delete) => BatchItem::Delete {
            key: delete.key,
            context: non_empty(delete.context),
        },
    })
}

fn is_get(item: &Result<BatchItem>) -> bool {
    matches!(item, Ok(BatchItem::Get { .. }))
}

fn eventual_reply(result: ItemResult) -> Reply {
    match result {
        ItemResult::Read(lookup) => Reply::Get(values::eventual_get(lookup)),
        ItemResult::Written(written) => match written.status {
            WriteStatus::Stored => Reply::Put(values::eventual_put(&written)),
            WriteStatus::Deleted => Reply::Delete(values::eventual_delete(&written)),
        },
    }
}

fn strong_replies(batch: StrongBatch) -> impl Iterator<Item = Result<Reply>> {
    let (revision, replayed) = (batch.revision, batch.replayed);
    batch.result.into_iter().map(move |result| {
        let done = Committed {
            result: result?,
            revision,
            replayed,
        };
        Ok(match done.result {
            OpResult::Got { record } => Reply::Get(pb::GetResponse {
                values: Vec::from_iter(record.map(values::of_record)),
                shard_revision: revision.get(),
                ..pb::GetResponse::default()
            }),
            OpResult::Deleted { .. } => Reply::Delete(values::strong_delete(&done)),
            _ => Reply::Put(values::strong_put(&done)?),
        })
    })
}

/// Merges the `replies` to the valid items with the errors of the others.
fn report(
    items: Vec<Result<BatchItem>>,
    mut replies: impl Iterator<Item = Result<Reply>>,
) -> pb::BatchResponse {
    let mut response = pb::BatchResponse::default();
    for item in items {
        let is_write = !is_get(&item);
        let lacking = || Err(ServiceError::unexpected_write_reply());
        let reply = item.and_then(|_| replies.next().unwrap_or_else(lacking));
        response.failed += u32::from(reply.is_err());
        let failure = |error| Reply::Error(status::item_error(&error, is_write));
        let result = Some(reply.unwrap_or_else(failure));
        response.results.push(pb::BatchResult { result });
    }
    response
}
