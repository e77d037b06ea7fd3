//! The content of the data entries in a group's log.
//!
//! # Format
//! ```text
//! 1 | effects        changes of the shard that store no new data
//! 2 | effects        changes of the shard that store new data
//! 3 | epoch varint   the epoch of the target for the configuration changes that follow
//! ```

use std::iter;
use std::sync::Arc;

use ringwood_protocol::raft::Payload;
use ringwood_types::Epoch;
use ringwood_wire::Encoded;

use super::{Entry, decode, unreadable};
use crate::model::Error;

/// An upper bound on the bytes that an entry occupies in a batch in addition to its data.
pub(crate) const ENTRY_OVERHEAD: usize = 56;

/// The content of a data entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Command<'a> {
    /// Encoded [`Effects`](crate::format::Effects). A full disk can refuse them if they grow the
    /// shard.
    Effects { effects: &'a [u8], grows: bool },
    /// The leader has seen the target of `epoch`. A leader with an older view must not steer.
    Retarget { epoch: Epoch },
}

impl<'a> Command<'a> {
    /// Returns the command of an entry, or `None` for Raft's own entries.
    pub(crate) fn of(entry: &'a Entry) -> Result<Option<Self>, Error> {
        let Payload::Data(data) = &entry.payload else {
            return Ok(None);
        };
        Ok(Some(match data.split_first() {
            Some((&tag @ (1 | 2), effects)) => Self::Effects {
                effects,
                grows: tag == 2,
            },
            Some((3, epoch)) => Self::Retarget {
                epoch: decode("log entry", epoch)?,
            },
            _ => return Err(unreadable("a log entry has an unknown kind")),
        }))
    }

    /// Returns the effects of an entry that has any.
    pub(crate) fn effects_of(entry: &'a Entry) -> Result<Option<&'a [u8]>, Error> {
        Ok(match Self::of(entry)? {
            Some(Self::Effects { effects, .. }) => Some(effects),
            _ => None,
        })
    }

    pub(crate) fn encode(self) -> Arc<[u8]> {
        // Converting a vector would allocate and copy the effects a second time.
        let join = |tag: u8, rest: &[u8]| {
            let mut data: Arc<[u8]> = iter::repeat_n(tag, 1 + rest.len()).collect();
            Arc::make_mut(&mut data)[1..].copy_from_slice(rest);
            data
        };
        match self {
            Self::Effects { effects, grows } => join(1 + u8::from(grows), effects),
            Self::Retarget { epoch } => join(3, &epoch.to_vec()),
        }
    }
}

/// Returns the approximate size of an entry in a batch or a message, in bytes.
pub(crate) fn entry_len(entry: &Entry) -> usize {
    match &entry.payload {
        Payload::Data(data) => ENTRY_OVERHEAD + data.len(),
        Payload::Empty | Payload::Change(_) => ENTRY_OVERHEAD,
    }
}
