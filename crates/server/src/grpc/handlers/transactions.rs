//! Handler for `TransactionService.Transact`.

use ringwood_node::Put;
use ringwood_proto::v1 as pb;
use ringwood_service::data::{Requirement, Strong};
use ringwood_service::operations::GuardedStrong;
use ringwood_service::{Result, ServiceError};
use ringwood_strong::model::{LeaseId, OpResult, Operation, SortBy};

use super::options::{self, invalid};
use super::values;
use crate::grpc::call::Call;
use crate::http::reservations::count_results;

pub(in crate::grpc) async fn run(
    call: &Call,
    request: pb::TransactRequest,
) -> Result<pb::TransactResponse> {
    let (context, namespace) = (call.context(), call.namespace(&request.namespace)?);
    let strong = call.app.service.strong(&namespace)?;
    let write = options::idempotent_write(request.options)?;
    let requirements = each("conditions", request.conditions, condition)?;
    let decode = |one| operation(strong, one);
    let then = each("then", request.then, decode)?;
    let otherwise = each("otherwise", request.otherwise, decode)?;
    let (gets, items) = count_results([&then, &otherwise])?;
    call.reserve_response(gets, items).await?;
    let verdict = strong.transact(&context, requirements, (then, otherwise), write);
    let verdict = verdict.await?;
    let results = verdict.results.into_iter().map(describe);
    Ok(pb::TransactResponse {
        succeeded: verdict.failed.is_none(),
        failed_condition: verdict.failed,
        results: results.collect::<Result<_>>()?,
        shard_revision: verdict.revision.get(),
        replayed: verdict.replayed,
    })
}

/// Decodes the elements of the field `name`. An error names the element, as in `then[2]`.
fn each<T, U>(name: &str, list: Vec<T>, decode: impl Fn(T) -> Result<U>) -> Result<Vec<U>> {
    let located = |(index, one)| {
        decode(one)
            .map_err(|error| ServiceError::new(error.code(), format!("{name}[{index}]: {error}")))
    };
    list.into_iter().enumerate().map(located).collect()
}

fn condition(given: pb::Condition) -> Result<Requirement> {
    use pb::condition::Kind;
    match given.kind {
        Some(Kind::Key(pb::condition::Key { key, check })) => {
            let check = options::check(check.unwrap_or_default())?;
            Ok(Requirement::Key(key, check))
        }
        Some(Kind::RangeToken(token)) => Ok(Requirement::Range(token.parse()?)),
        None => Err(invalid("a condition needs one of key and range_token")),
    }
}

fn operation(strong: GuardedStrong<'_>, given: pb::Operation) -> Result<Operation> {
    use pb::operation::Kind;
    let missing = || {
        invalid("an operation needs one of get, get_range, put, delete, delete_range and increment")
    };
    match given.kind.ok_or_else(missing)? {
        Kind::Get(get) => Ok(Operation::Get { key: get.key }),
        Kind::GetRange(given) => get_range(given),
        Kind::Delete(delete) => Ok(Operation::Delete { key: delete.key }),
        Kind::DeleteRange(range) => {
            Strong::delete_range_operation(range.prefix, range.start, range.end)
        }
        Kind::Increment(increment) => Ok(Operation::Increment {
            key: increment.key,
            by: increment.delta.unwrap_or(1),
            expiry: strong.expiry(options::ttl(increment.ttl)?)?,
        }),
        Kind::Put(given) => {
            let put = Put {
                key: given.key,
                value: given.value,
                content_type: Some(given.content_type),
                ttl: options::ttl(given.ttl)?,
                context: None,
            };
            strong.put_operation(put, given.lease_id.map(LeaseId::new))
        }
    }
}

fn get_range(given: pb::operation::GetRange) -> Result<Operation> {
    let range = Strong::range(Some(given.prefix), Some(given.start), given.end)?;
    let mut read = Strong::range_read(range, given.limit, given.count);
    read.descending = given.reverse;
    read.keys_only = given.keys_only;
    read.sort_by = match options::known("order", given.order)? {
        pb::RangeOrder::Unspecified => SortBy::Key,
        pb::RangeOrder::CreateRevision => SortBy::Created,
        pb::RangeOrder::Revision => SortBy::Revision,
        pb::RangeOrder::VersionCount => SortBy::Version,
        pb::RangeOrder::Value => SortBy::Value,
    };
    Ok(Operation::Range { read })
}

fn describe(result: OpResult) -> Result<pb::OperationResult> {
    use pb::operation_result::{Delete, Get, GetRange, Increment, Kind, Put};
    let kind = match result {
        OpResult::Got { record } => Kind::Get(Get {
            value: record.map(values::of_record),
        }),
        OpResult::Stored {
            revision,
            expires_at,
        } => Kind::Put(Put {
            revision: revision.get(),
            expires_at_ms: expires_at,
        }),
        OpResult::Deleted { keys } => Kind::Delete(Delete { deleted: keys }),
        OpResult::Counted { value, revision } => Kind::Increment(Increment {
            value,
            revision: revision.get(),
        }),
        OpResult::Range { items, count, more } => Kind::GetRange(GetRange {
            entries: items.into_iter().map(values::strong_entry).collect(),
            count,
            more,
        }),
        _ => return Err(ServiceError::unexpected_write_reply()),
    };
    Ok(pb::OperationResult { kind: Some(kind) })
}
