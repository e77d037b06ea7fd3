//! The targets of scans, batches and transactions: all keys, ranges and leases that they can touch.

use std::iter::{self, Once};

use ringwood_node::{BatchItem, Namespace, Scan};
use ringwood_strong::model::{self, KeyRange, NewLease};

use crate::auth::{Extent, Extents, Operation, Principal, Target};
use crate::data::Requirement;

/// Narrows `scan` to the scope of `principal`, and returns its target.
pub(super) fn scan<'a>(
    principal: &Principal,
    namespace: &'a Namespace,
    scan: &'a mut Scan,
) -> Target<'a, Once<Extent<'a>>> {
    if let Some(scope) = principal.prefix_scope() {
        scan.prefix = Some(scope.narrow(scan.prefix.take().unwrap_or_default()));
    }
    let extent = match (&scan.prefix, &scan.start, &scan.end) {
        (Some(prefix), ..) => Extent::Prefix(prefix),
        (None, None, None) => Extent::ALL,
        (None, start, end) => Extent::Range(start.as_deref().unwrap_or_default(), end.as_deref()),
    };
    Target::namespace(namespace.name()).extents(iter::once(extent))
}

/// Returns the operation that a batch is, and its target.
pub(super) fn batch<'a>(
    namespace: &'a Namespace,
    items: &'a [BatchItem],
) -> (Operation, Target<'a, impl Extents<'a>>) {
    let operation = match items
        .iter()
        .all(|item| matches!(item, BatchItem::Get { .. }))
    {
        true => Operation::BatchRead,
        false => Operation::Batch,
    };
    let keys = items.iter().map(|item| Extent::Key(item.key()));
    (operation, Target::namespace(namespace.name()).extents(keys))
}

/// Returns the extents of one operation of a transaction.
pub(super) fn of_operation(operation: &model::Operation) -> impl Extents<'_> {
    use model::Operation as Op;
    let keys = match operation {
        Op::Put { put } => Some(Extent::Key(&put.key)),
        Op::Get { key }
        | Op::Delete { key }
        | Op::Increment { key, .. }
        | Op::Expire { key, .. }
        | Op::Lock { key, .. } => Some(Extent::Key(key)),
        Op::DeleteRange { range } => Some(of_range(range)),
        Op::Range { read } => Some(of_range(&read.range)),
        Op::Revoke { .. } => None,
        Op::Grant {
            lease: NewLease::Chosen { id },
            ..
        } => Some(Extent::Lease(*id)),
        Op::Grant { .. }
        | Op::Pin
        | Op::RaiseTerm { .. }
        | Op::Run { .. }
        | Op::Fence { .. }
        | Op::Nested { .. } => Some(Extent::ALL),
    };
    keys.into_iter().chain(operation.lease().map(Extent::Lease))
}

/// Returns the extent of a condition. A client can forge a range token, so its range counts.
pub(super) fn of_requirement(requirement: &Requirement) -> Extent<'_> {
    match requirement {
        Requirement::Key(key, _) => Extent::Key(key),
        Requirement::Range(token) => of_range(token.range()),
    }
}

pub(super) fn of_range(range: &KeyRange) -> Extent<'_> {
    Extent::Range(&range.start, range.end.as_deref())
}
