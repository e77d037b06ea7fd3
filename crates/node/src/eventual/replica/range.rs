//! Serves range reads for the coordinator of a quorum scan.
//!
//! # Invariants
//! - `range-1` (23): the response contains every key up to its last key that is stored in the
//!   partitions it covers, as of one snapshot taken after the request arrived.

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_lsm::{MAX_VALUE_LEN, ReadTier};
use ringwood_protocol::topology::View;
use ringwood_types::{Epoch, PartitionId};
use ringwood_wire::frame::Frame;

use super::admission::{Role, fence, find_namespace, rejection_failure};
use super::message::{RangePart, RangeRequest, ReplicaRecord};
use crate::error::NodeError;
use crate::node::NodeInner;
use crate::scan::{Bounds, Merge, Projection, Range};
use crate::storage::Rejection;

/// The approximate encoding overhead per key in a response, in bytes.
const KEY_OVERHEAD: usize = 16;

/// The maximum byte limit of a response. With one more value of the maximum size, the response
/// still fits in a frame.
const LEN_MAX: usize = Frame::PAYLOAD_LEN_MAX - MAX_VALUE_LEN - (1 << 20);

/// Reads the first keys of a range. Waits for the disk.
pub(super) fn read(
    shared: &NodeInner,
    view: Option<&View>,
    now: UnixMillis,
    request: &RangeRequest,
) -> Result<RangePart, Rejection> {
    let namespace = find_namespace(shared, request.namespace, ReadTier::Disk)?;
    namespace.check_alive()?;
    let mut part = RangePart::default();
    let mut partitions = Vec::with_capacity(request.partitions.len());
    let count = shared.store.ring().partitions().get() as usize;
    let is_known = |(partition, _): &&(PartitionId, Epoch)| partition.index() < count;
    for &(partition, epoch) in request.partitions.iter().filter(is_known) {
        match fence(shared.identity.node, view, partition, epoch, Role::Reader) {
            Ok(()) => partitions.push(partition),
            Err(rejection) => part
                .left_out
                .push((partition, rejection_failure(&rejection))),
        }
    }
    let bounds = Bounds::new(&request.lower, request.upper.as_deref(), request.reverse);
    if partitions.is_empty() || bounds.is_empty() {
        return Ok(part);
    }
    if request.reverse {
        partitions.reverse();
    }
    let range = Range {
        namespace: namespace.id(),
        partitions: partitions.clone(),
        bounds,
        shown: match request.keys_only {
            true => Projection::Heads,
            false => Projection::Records,
        },
    };
    let merge = Merge::start(&shared.store, range, None, now)?;
    fill_part(shared, &mut part, merge, request, now)?;
    partitions
        .into_iter()
        .try_for_each(|one| shared.check_still_held(one))?;
    Ok(part)
}

fn fill_part(
    shared: &NodeInner,
    part: &mut RangePart,
    mut merge: Merge,
    request: &RangeRequest,
    now: UnixMillis,
) -> Result<(), NodeError> {
    let limit = (request.limit as usize).clamp(1, shared.limits.page_entries_max + 1);
    let len_max = (request.len_max as usize)
        .min(shared.limits.page_len_max)
        .min(LEN_MAX);
    let mut len = 0;
    while part.keys.len() < limit && (len < len_max || part.keys.is_empty()) {
        let Some(stored) = merge.next_stored(&shared.store, now)? else {
            return Ok(());
        };
        let found = ReplicaRecord {
            record: Bytes::from_owner(stored.record.expect("this merge returns records")),
            deadline: stored.deadline,
        };
        len += stored.key.len() + found.record.len() + KEY_OVERHEAD;
        part.keys.push((stored.key, found));
    }
    part.has_more = merge.has_more();
    Ok(())
}
