//! Handler for `POST /txn`: conditions and operations that take effect atomically.
//!
//! Decoding is strict. A field that does not belong to its condition or operation is an error,
//! because ignoring it could turn a guarded write into an unconditional one.

use ringwood_api::error::Code;
use ringwood_api::json::{
    self as api, Encoding, EntryReply, RangeOrder, TxnBody, TxnCondition, TxnOp, TxnOperation,
    TxnReply, TxnResult, TxnStatus,
};
use ringwood_env::UnixMillis;
use ringwood_node::Put;
use ringwood_service::ServiceError;
use ringwood_service::data::{Requirement, Strong};
use ringwood_service::operations::GuardedStrong;
use ringwood_strong::model::{Check, Comparison, Item, OpResult, Operation, SortBy};

use crate::http::handlers::call::Call;
use crate::http::request::json::{decode_key, decode_optional_key, decode_value, parse};
use crate::http::request::params;
use crate::http::request::strong as options;
use crate::http::reservations::{count_results, reserve_response};
use crate::http::response::FullResponse;
use crate::http::response::json::{self, LazyText};
use crate::http::response::problem::{Problem, Result};
use crate::http::response::records;

actions! {
    /// Run a transaction
    POST "/v1/namespaces/{ns}/txn" => strong(run),
        "txn" Write Txn, body: json::<TxnBody>(), reply: json::<TxnReply>(),
        query: "durability encoding", headers: "Idempotency-Key",
        reply_headers: "Idempotent-Replayed";
}

async fn run(call: &mut Call<'_>, strong: GuardedStrong<'_>) -> Result<FullResponse> {
    let write = call.strong_write()?;
    let encoding = params::encoding(&mut call.query)?;
    call.query.finish()?;
    let received = call.read_json().await?;
    let body: TxnBody = parse(&received.bytes)?;
    let requirements = each("if", &body.conditions, |one| condition(one, encoding))?;
    let decode = |one: &TxnOperation| operation(strong, one, encoding);
    let branches = (
        each("then", &body.then, decode)?,
        each("else", &body.otherwise, decode)?,
    );
    let counts = count_results([&branches.0, &branches.1])?;
    let reservation =
        reserve_response(call.app, call.context.caller, counts, received.bytes.len()).await?;
    let verdict = strong
        .transact(&call.context, requirements, branches, write)
        .await?;
    let branch = match verdict.succeeded() {
        true => body.then,
        false => body.otherwise,
    };
    let now = call.app.service.now();
    let results = branch.into_iter().zip(verdict.results);
    let results = results.map(|(operation, result)| describe(operation, result, encoding, now));
    let mut response = json::ok(&TxnReply {
        succeeded: verdict.failed.is_none(),
        failed: verdict.failed.map(|index| index as usize),
        revision: records::text(verdict.revision),
        results: results.collect::<Result<_>>()?,
    });
    records::mark_replay(response.headers_mut(), verdict.replayed);
    if let Some(reservation) = reservation {
        response.body_mut().hold(reservation);
    }
    Ok(response)
}

/// Decodes the elements of the array `name`. An error names the element, as in `then[2]`.
fn each<T, U>(name: &str, list: &[T], decode: impl Fn(&T) -> Result<U>) -> Result<Vec<U>> {
    let located = |(index, one)| {
        decode(one).map_err(|problem| {
            let detail = format!("{name}[{index}]: {}", problem.error.detail());
            Problem::new(problem.code(), detail)
        })
    };
    list.iter().enumerate().map(located).collect()
}

/// Decodes and validates one condition.
pub(crate) fn condition(given: &TxnCondition, encoding: Encoding) -> Result<Requirement> {
    let subjects = [
        given.exists.is_some(),
        given.revision.is_some(),
        given.create_revision.is_some(),
        given.version_count.is_some(),
        given.value.is_some(),
        given.lease.is_some(),
        given.range.is_some(),
    ];
    if subjects.into_iter().filter(|is_set| *is_set).count() != 1 {
        return Err(invalid(
            "a condition needs exactly one of exists, revision, create_revision, version_count, \
             value, lease and range",
        ));
    }
    let compares = given.exists.is_none() && given.lease.is_none() && given.range.is_none();
    if given.is.is_some() && !compares {
        return Err(invalid(
            "`is` applies only to revision, create_revision, version_count and value",
        ));
    }
    if given.encoding.is_some() && given.value.is_none() {
        return Err(invalid("`encoding` applies only to value"));
    }
    match &given.range {
        None => {
            let key = decode_key(given.key.as_deref(), given.key64.as_deref())?;
            Ok(Requirement::Key(key, check(given, encoding)?))
        }
        Some(_) if given.key.is_some() || given.key64.is_some() => {
            Err(invalid("a condition on a range has no key"))
        }
        Some(token) => Ok(Requirement::Range(
            token.parse().map_err(ServiceError::from)?,
        )),
    }
}

/// Decodes the check of a condition that has exactly one.
fn check(given: &TxnCondition, encoding: Encoding) -> Result<Check> {
    let is = match given.is.unwrap_or_default() {
        api::Comparison::Equal => Comparison::Equal,
        api::Comparison::NotEqual => Comparison::NotEqual,
        api::Comparison::Less => Comparison::Less,
        api::Comparison::Greater => Comparison::Greater,
    };
    Ok(if let Some(revision) = &given.revision {
        let revision = options::revision_field("revision", revision)?;
        Check::Revision { is, revision }
    } else if let Some(revision) = &given.create_revision {
        let revision = options::revision_field("create_revision", revision)?;
        Check::Created { is, revision }
    } else if let Some(version) = given.version_count {
        Check::Version { is, version }
    } else if let Some(value) = &given.value {
        let value = decode_value(value.clone(), given.encoding.unwrap_or(encoding))?;
        Check::Value { is, value }
    } else if let Some(lease) = &given.lease {
        let lease = options::lease_field("lease", lease)?;
        Check::Lease { lease }
    } else {
        let exists = given.exists == Some(true);
        Check::Exists { exists }
    })
}

fn operation(
    strong: GuardedStrong<'_>,
    given: &TxnOperation,
    encoding: Encoding,
) -> Result<Operation> {
    reject_foreign_fields(given)?;
    let key = || decode_key(given.key.as_deref(), given.key64.as_deref());
    let ttl = params::json_ttl(given.ttl.as_ref())?;
    Ok(match given.op {
        TxnOp::Get => Operation::Get { key: key()? },
        TxnOp::Delete => Operation::Delete { key: key()? },
        TxnOp::DeleteRange | TxnOp::GetRange => range_operation(given)?,
        TxnOp::Increment => Operation::Increment {
            key: key()?,
            by: given.by.unwrap_or(1),
            expiry: strong.expiry(ttl)?,
        },
        TxnOp::Put => {
            let value = given.value.clone();
            let value = value.ok_or_else(|| invalid("a put needs a value"))?;
            let put = Put {
                key: key()?,
                value: decode_value(value, given.encoding.unwrap_or(encoding))?,
                content_type: given.content_type.clone(),
                ttl,
                context: None,
            };
            let lease = given.lease.as_ref();
            let lease = lease.map(|lease| options::lease_field("lease", lease));
            strong.put_operation(put, lease.transpose()?)?
        }
    })
}

fn reject_foreign_fields(given: &TxnOperation) -> Result<()> {
    use TxnOp::{Delete, DeleteRange, Get, GetRange, Increment, Put};
    let any = |text: &Option<String>, base64: &Option<String>| text.is_some() || base64.is_some();
    let fields: [(&str, bool, &[TxnOp]); 15] = [
        (
            "key",
            any(&given.key, &given.key64),
            &[Get, Put, Delete, Increment],
        ),
        ("value", given.value.is_some(), &[Put]),
        ("encoding", given.encoding.is_some(), &[Get, Put, GetRange]),
        ("ttl", given.ttl.is_some(), &[Put, Increment]),
        ("content_type", given.content_type.is_some(), &[Put]),
        ("lease", given.lease.is_some(), &[Put]),
        ("limit", given.limit.is_some(), &[GetRange]),
        ("order", given.order.is_some(), &[GetRange]),
        ("reverse", given.reverse.is_some(), &[GetRange]),
        ("keys_only", given.keys_only.is_some(), &[GetRange]),
        ("count", given.count.is_some(), &[GetRange]),
        ("by", given.by.is_some(), &[Increment]),
        (
            "prefix",
            any(&given.prefix, &given.prefix64),
            &[DeleteRange, GetRange],
        ),
        (
            "start",
            any(&given.start, &given.start64),
            &[DeleteRange, GetRange],
        ),
        (
            "end",
            any(&given.end, &given.end64),
            &[DeleteRange, GetRange],
        ),
    ];
    let mut fields = fields.into_iter();
    match fields.find(|(_, is_set, ops)| *is_set && !ops.contains(&given.op)) {
        None => Ok(()),
        Some((name, ..)) => Err(invalid(format!("this operation has no field `{name}`"))),
    }
}

fn range_operation(given: &TxnOperation) -> Result<Operation> {
    let bound = |name, text: &Option<String>, base64: &Option<String>| {
        decode_optional_key(name, text.as_deref(), base64.as_deref())
    };
    let prefix = bound("prefix", &given.prefix, &given.prefix64)?;
    let start = bound("start", &given.start, &given.start64)?;
    let end = bound("end", &given.end, &given.end64)?;
    if given.op == TxnOp::DeleteRange {
        return Ok(Strong::delete_range_operation(prefix, start, end)?);
    }
    let range = Strong::range(prefix, start, end)?;
    let mut read = Strong::range_read(range, given.limit, given.count == Some(true));
    read.descending = given.reverse == Some(true);
    read.keys_only = given.keys_only == Some(true);
    read.sort_by = match given.order {
        None | Some(RangeOrder::Key) => SortBy::Key,
        Some(RangeOrder::CreateRevision) => SortBy::Created,
        Some(RangeOrder::Revision) => SortBy::Revision,
        Some(RangeOrder::VersionCount) => SortBy::Version,
        Some(RangeOrder::Value) => SortBy::Value,
    };
    Ok(Operation::Range { read })
}

fn invalid(detail: impl Into<std::borrow::Cow<'static, str>>) -> Box<Problem> {
    Problem::new(Code::ParameterInvalid, detail)
}

fn describe(
    operation: TxnOperation,
    result: OpResult,
    encoding: Encoding,
    now: UnixMillis,
) -> Result<TxnResult<LazyText>> {
    let (mut entry, mut deleted, mut total) = (EntryReply::default(), None, None);
    let encoding = operation.encoding.unwrap_or(encoding);
    let status = match result {
        OpResult::Range { items, count, more } => {
            let describe = |Item { key, record }| match operation.keys_only {
                Some(true) => records::metadata(&key, &record),
                _ => records::entry(&key, record, encoding, now),
            };
            return Ok(TxnResult {
                status: TxnStatus::Range,
                entry,
                deleted,
                total,
                items: Some(items.into_iter().map(describe).collect()),
                count,
                more: Some(more),
            });
        }
        OpResult::Got { record: None } => TxnStatus::Missing,
        OpResult::Got {
            record: Some(record),
        } => {
            entry = records::entry(b"", record, encoding, now);
            TxnStatus::Found
        }
        OpResult::Stored {
            revision,
            expires_at,
        } => {
            (entry.revision, entry.expires_at) = (records::text(revision), expires_at);
            TxnStatus::Stored
        }
        OpResult::Deleted { keys } => {
            deleted = Some(keys);
            TxnStatus::Deleted
        }
        OpResult::Counted { value, revision } => {
            (entry.revision, total) = (records::text(revision), Some(value));
            TxnStatus::Incremented
        }
        _ => return Err(ServiceError::unexpected_write_reply().into()),
    };
    (entry.key, entry.key64) = (operation.key, operation.key64);
    Ok(TxnResult {
        status,
        entry,
        deleted,
        total,
        items: None,
        count: None,
        more: None,
    })
}
