//! Writes of one partition that are minted and stored together, as questions tell of them.

use ringwood_node::{GroupRequest, PeerRequest, WriteGroup};
use ringwood_types::{Dot, Hlc, Version};

use super::key_of;
use crate::member::Group;

/// What a question has a replica store together.
pub(super) fn stored(asked: &PeerRequest) -> Option<Group> {
    let PeerRequest::Group(GroupRequest {
        partition,
        writes,
        request: WriteGroup::Store { last },
        ..
    }) = asked
    else {
        return None;
    };
    let keys = writes.iter().map(|(key, _)| key_of(key));
    Some((
        *partition,
        keys.zip(in_a_row(*last, writes.len())).collect(),
    ))
}

/// The versions of writes that were minted together.
pub(super) fn in_a_row(last: Version, count: usize) -> impl Iterator<Item = Version> {
    (0..count as u64).rev().map(move |before| Version {
        time: Hlc::from_bits(last.time.to_bits() - before),
        dot: Dot {
            counter: last.dot.counter - before,
            ..last.dot
        },
    })
}
