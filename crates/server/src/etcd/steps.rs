//! Validates the requests of the KV service, and translates them into the steps of a transaction.
//!
//! The checks run in etcd's order, so that a request with several faults gets the same error.

use std::collections::BTreeSet;

use ringwood_proto::etcd as pb;
use ringwood_strong::model::limits::NESTING_MAX;
use ringwood_strong::model::{
    Compare, Comparison, Nested, Operand, RangeRead, Revision, SortBy, Step,
};

use super::convert::{bounds, lease_id, revision};
use super::error::{Error, Result};
use super::requests::too_deep;

/// The limit on each list of a transaction. An inner transaction gets what the outer ones leave.
const OPERATIONS_MAX: usize = 128;

pub(super) fn range(request: &pb::RangeRequest) -> Result<Step> {
    require_key(&request.key)?;
    let limit = match request.limit {
        _ if request.count_only => 0,
        ..=0 => u32::MAX,
        limit => limit.try_into().unwrap_or(u32::MAX),
    };
    let mut read = Box::new(RangeRead::new(
        bounds(request.key.clone(), request.range_end.clone()),
        limit,
    ));
    read.descending = match request.sort_order {
        pb::SortOrder::NONE | pb::SortOrder::ASCEND => false,
        pb::SortOrder::DESCEND => true,
        _ => return Err(Error::INVALID_SORT),
    };
    read.sort_by = match request.sort_target {
        pb::SortTarget::KEY => SortBy::Key,
        pb::SortTarget::VERSION => SortBy::Version,
        pb::SortTarget::CREATE => SortBy::Created,
        pb::SortTarget::MOD => SortBy::Revision,
        pb::SortTarget::VALUE => SortBy::Value,
        _ => return Err(Error::INVALID_SORT),
    };
    read.count = true;
    read.keys_only = request.keys_only;
    read.at = (request.revision > 0).then(|| revision(request.revision));
    narrow(
        &mut read.created,
        request.min_create_revision,
        request.max_create_revision,
    );
    narrow(
        &mut read.written,
        request.min_mod_revision,
        request.max_mod_revision,
    );
    Ok(Step::Range { read })
}

/// Applies the bounds of a filter, in which 0 means no bound.
fn narrow(filter: &mut (Revision, Revision), min: i64, max: i64) {
    filter.0 = revision(min);
    if max != 0 {
        filter.1 = revision(max);
    }
}

pub(super) fn put(request: &pb::PutRequest) -> Result<Step> {
    require_key(&request.key)?;
    if request.ignore_value && !request.value.is_empty() {
        return Err(Error::VALUE_PROVIDED);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(Error::LEASE_PROVIDED);
    }
    Ok(Step::Put {
        key: request.key.clone(),
        value: (!request.ignore_value).then(|| request.value.clone()),
        lease: (request.lease != 0).then(|| lease_id(request.lease)),
        keeps_lease: request.ignore_lease,
        wants_previous: request.prev_kv,
    })
}

pub(super) fn delete(request: &pb::DeleteRangeRequest) -> Result<Step> {
    require_key(&request.key)?;
    Ok(Step::Delete {
        range: bounds(request.key.clone(), request.range_end.clone()),
        wants_previous: request.prev_kv,
    })
}

pub(super) fn transaction(request: &pb::TxnRequest) -> Result<Nested> {
    let translated = nested(request, OPERATIONS_MAX, 1)?;
    for branch in [&request.success, &request.failure] {
        if branch.len() > 1 || operations(branch).any(|one| matches!(one, pb::Request::Txn(_))) {
            Writes::of(branch)?;
        }
    }
    Ok(translated)
}

/// Returns whether at most one of several attempts at `request` can have an effect. That holds if it
/// writes only while a key has a given revision, and then replaces that revision, which never returns.
/// The absence of a key can return, so a creation does not qualify.
pub(super) fn applies_at_most_once(request: &pb::TxnRequest) -> bool {
    let is_replaced = |key| {
        operations(&request.success).any(|operation| match operation {
            pb::Request::Put(put) => put.key == key,
            pb::Request::DeleteRange(delete) => delete.key == key && delete.range_end.is_empty(),
            _ => false,
        })
    };
    operations(&request.failure).all(|operation| matches!(operation, pb::Request::Range(_)))
        && request.compare.iter().any(|compare| {
            compare.target == pb::CompareTarget::MOD
                && compare.result == pb::CompareResult::EQUAL
                && compare.range_end.is_empty()
                && matches!(compare.operand, Some(pb::Operand::ModRevision(1..)))
                && is_replaced(&compare.key[..])
        })
}

fn nested(request: &pb::TxnRequest, room: usize, depth: usize) -> Result<Nested> {
    let len = request
        .compare
        .len()
        .max(request.success.len())
        .max(request.failure.len());
    let room = room.checked_sub(len).ok_or(Error::TOO_MANY_OPERATIONS)?;
    if depth > NESTING_MAX {
        return Err(too_deep());
    }
    let step = |operation: &pb::RequestOp| match &operation.request {
        Some(pb::Request::Range(request)) => range(request),
        Some(pb::Request::Put(request)) => put(request),
        Some(pb::Request::DeleteRange(request)) => delete(request),
        Some(pb::Request::Txn(request)) => {
            nested(request, room, depth + 1).map(|nested| Step::Nested { nested })
        }
        None => Err(Error::KEY_NOT_FOUND),
    };
    Ok(Nested {
        compares: request.compare.iter().map(compare).collect::<Result<_>>()?,
        then: request.success.iter().map(step).collect::<Result<_>>()?,
        otherwise: request.failure.iter().map(step).collect::<Result<_>>()?,
    })
}

fn compare(compare: &pb::Compare) -> Result<Compare> {
    use pb::{CompareTarget as Target, Operand as Given};
    require_key(&compare.key)?;
    // An operand for another target counts as zero, or as empty.
    let number = match (compare.target, &compare.operand) {
        (Target::VERSION, Some(Given::Version(number)))
        | (Target::CREATE, Some(Given::CreateRevision(number)))
        | (Target::MOD, Some(Given::ModRevision(number)))
        | (Target::LEASE, Some(Given::Lease(number))) => *number,
        _ => 0,
    };
    Ok(Compare {
        range: bounds(compare.key.clone(), compare.range_end.clone()),
        is: match compare.result {
            pb::CompareResult::EQUAL => Comparison::Equal,
            pb::CompareResult::NOT_EQUAL => Comparison::NotEqual,
            pb::CompareResult::GREATER => Comparison::Greater,
            pb::CompareResult::LESS => Comparison::Less,
            _ => return Err(Error::invalid("a comparison has an unknown result")),
        },
        operand: match (compare.target, &compare.operand) {
            (Target::VERSION, _) => Operand::Version { number },
            (Target::CREATE, _) => Operand::Created { number },
            (Target::MOD, _) => Operand::Revision { number },
            (Target::LEASE, _) => Operand::Lease { number },
            (Target::VALUE, Some(Given::Value(value))) => Operand::Value {
                value: value.clone(),
            },
            (Target::VALUE, _) => Operand::Value {
                value: bytes::Bytes::new(),
            },
            _ => return Err(Error::invalid("a comparison has an unknown target")),
        },
    })
}

pub(super) fn require_key(key: &[u8]) -> Result<()> {
    if key.is_empty() {
        return Err(Error::EMPTY_KEY);
    }
    Ok(())
}

fn operations(branch: &[pb::RequestOp]) -> impl Iterator<Item = &pb::Request> {
    branch
        .iter()
        .filter_map(|operation| operation.request.as_ref())
}

/// The writes that a branch can make, including those of its inner transactions.
#[derive(Default)]
struct Writes<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Vec<&'a pb::DeleteRangeRequest>,
}

impl<'a> Writes<'a> {
    /// Fails if the branch puts a key twice, or puts and deletes it. It accepts what etcd accepts: a
    /// put within a delete that has no upper bound, or that is in a later inner transaction.
    fn of(branch: &'a [pb::RequestOp]) -> Result<Self> {
        let mut writes = Self::default();
        for operation in operations(branch) {
            if let pb::Request::DeleteRange(delete) = operation {
                writes.deletes.push(delete);
            }
        }
        for operation in operations(branch) {
            if let pb::Request::Txn(inner) = operation {
                let then = Self::of(&inner.success)?;
                let otherwise = Self::of(&inner.failure)?;
                for key in then.puts.union(&otherwise.puts) {
                    writes.put(key)?;
                }
                writes.deletes.extend(then.deletes);
                writes.deletes.extend(otherwise.deletes);
            }
        }
        for operation in operations(branch) {
            if let pb::Request::Put(put) = operation {
                writes.put(&put.key)?;
            }
        }
        Ok(writes)
    }

    fn put(&mut self, key: &'a [u8]) -> Result<()> {
        let is_deleted = self.deletes.iter().any(|delete| {
            if delete.range_end.is_empty() {
                delete.key == key
            } else {
                delete.key <= key && delete.range_end > key
            }
        });
        if is_deleted || !self.puts.insert(key) {
            return Err(Error::DUPLICATE_KEY);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use ringwood_proto::etcd::schema::Described;

    use super::*;
    use crate::etcd::{json, requests};

    #[test]
    fn only_a_write_that_replaces_the_compared_revision_is_repeated() {
        let update = r#"{"compare":[{"key":"aw==","target":"MOD","mod_revision":7}],
            "success":[{"request_put":{"key": "aw=="}}],"failure":[{"request_range":{"key":"aw=="}}]}"#;
        for (old, new, is_repeated) in [
            ("", "", true),
            ("request_put", "request_delete_range", true),
            ("request_put", "request_range", false),
            ("request_range", "request_put", false),
            ("request_range", "request_txn", false),
            (" \"aw==\"", "\"bA==\"", false),
            ("MOD", "CREATE", false),
            (":7", ":0", false),
            (":7", ":7,\"result\":\"GREATER\"", false),
            (":7", ":7,\"range_end\":\"AA==\"", false),
        ] {
            let framed = json::to_messages(
                update.replace(old, new).as_bytes(),
                pb::TxnRequest::schema(),
            )
            .unwrap();
            let request = requests::decode(requests::unframe(&framed).unwrap()).unwrap();
            assert_eq!(applies_at_most_once(&request), is_repeated, "{new}");
        }
    }
}
