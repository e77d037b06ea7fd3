//! Handlers for the KV service.

use ringwood_api::error::Code;
use ringwood_proto::etcd as pb;
use ringwood_service::ServiceError;
use ringwood_service::data::Committed;
use ringwood_strong::model::{NestedResult, Step, StepResult};

use super::call::Call;
use super::error::{Error, Result};
use super::{convert, steps};

type Header = Option<pb::ResponseHeader>;

pub(super) async fn range(call: &Call, request: pb::RangeRequest) -> Result<pb::RangeResponse> {
    match run(call, steps::range(&request)?).await? {
        pb::Response::Range(response) => Ok(response),
        _ => Err(unexpected()),
    }
}

pub(super) async fn put(call: &Call, request: pb::PutRequest) -> Result<pb::PutResponse> {
    let done = run(call, steps::put(&request)?).await;
    // Outside a transaction, etcd reports a missing lease before a missing key.
    if request.lease != 0
        && done
            .as_ref()
            .is_err_and(|error| error.message() == Error::KEY_NOT_FOUND.message())
    {
        let strong = call.app().service.strong(call.namespace())?;
        Box::pin(strong.lease(&call.context(), convert::lease_id(request.lease), false)).await?;
    }
    match done? {
        pb::Response::Put(response) => Ok(response),
        _ => Err(unexpected()),
    }
}

pub(super) async fn delete(
    call: &Call,
    request: pb::DeleteRangeRequest,
) -> Result<pb::DeleteRangeResponse> {
    match run(call, steps::delete(&request)?).await? {
        pb::Response::DeleteRange(response) => Ok(response),
        _ => Err(unexpected()),
    }
}

pub(super) async fn txn(call: &Call, request: pb::TxnRequest) -> Result<pb::TxnResponse> {
    let context = call.context();
    let memory = call.response_memory();
    let etcd = call.etcd()?.within(&memory);
    let done = match etcd.transact(&context, steps::transaction(&request)?).await {
        Err(error)
            if error.code() == Code::WriteUnconfirmed && steps::applies_at_most_once(&request) =>
        {
            // If the second attempt succeeds, the first had no effect. Any other result leaves that open.
            let again = Box::pin(etcd.transact(&context, steps::transaction(&request)?)).await;
            again
                .ok()
                .filter(|done| done.result.succeeded)
                .ok_or(error)?
        }
        done => done?,
    };
    let last = convert::number(done.revision);
    let mut revision = last - i64::from(done.result.has_written());
    Ok(pb::TxnResponse {
        header: call.header(done.revision),
        ..describe_transaction(done.result, &mut revision, last)
    })
}

pub(super) async fn compact(
    call: &Call,
    request: pb::CompactionRequest,
) -> Result<pb::HeaderResponse> {
    if request.revision < 0 {
        return Err(Error::COMPACTED);
    }
    let revision = call
        .etcd()?
        .compact(&call.context(), convert::revision(request.revision))
        .await?;
    Ok(pb::HeaderResponse {
        header: call.header(revision),
    })
}

async fn run(call: &Call, step: Step) -> Result<pb::Response> {
    let memory = call.response_memory();
    let Committed {
        result, revision, ..
    } = call
        .etcd()?
        .within(&memory)
        .step(&call.context(), step)
        .await?;
    Ok(describe(result, call.header(revision)))
}

fn describe(result: StepResult, header: Header) -> pb::Response {
    match result {
        StepResult::Range { page } => pb::Response::Range(pb::RangeResponse {
            header,
            // Only a request for the count alone leaves out all items, and it has no next page.
            more: page.more && !page.items.is_empty(),
            count: page.count.cast_signed(),
            kvs: page.items.into_iter().map(convert::item).collect(),
        }),
        StepResult::Put { previous } => pb::Response::Put(pb::PutResponse {
            header,
            prev_kv: previous.map(convert::item),
        }),
        StepResult::Delete { keys, previous } => {
            pb::Response::DeleteRange(pb::DeleteRangeResponse {
                header,
                deleted: keys.cast_signed(),
                prev_kvs: previous.into_iter().map(convert::item).collect(),
            })
        }
        StepResult::Nested { .. } => {
            unreachable!("`describe_transaction` handles inner transactions")
        }
    }
}

/// The header of each operation has `revision`, which becomes `last` with the first change.
fn describe_transaction(result: NestedResult, revision: &mut i64, last: i64) -> pb::TxnResponse {
    let operation = |result| {
        if matches!(
            result,
            StepResult::Put { .. } | StepResult::Delete { keys: 1.., .. }
        ) {
            *revision = last;
        }
        let header = pb::ResponseHeader {
            revision: *revision,
            ..pb::ResponseHeader::default()
        };
        let response = match result {
            StepResult::Nested { result } => {
                pb::Response::Txn(describe_transaction(result, revision, last))
            }
            result => describe(result, Some(header)),
        };
        pb::ResponseOp {
            response: Some(response),
        }
    };
    pb::TxnResponse {
        header: Some(pb::ResponseHeader::default()),
        succeeded: result.succeeded,
        responses: result.results.into_iter().map(operation).collect(),
    }
}

fn unexpected() -> Error {
    ServiceError::unexpected_write_reply().into()
}
