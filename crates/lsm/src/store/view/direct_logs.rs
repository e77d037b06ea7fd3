//! [`DirectLogs`]: the value logs that belong to a memtable until it is flushed.
//!
//! `store::direct` writes them, and explains their purpose.

use std::collections::BTreeMap;

use crate::files::FileNumber;
use crate::key::SeqNo;
use crate::memory::budget::Reservation;
use crate::sstable::{Pointer, ValueLogWriter};

/// The direct values of one memtable.
#[derive(Default)]
pub(crate) struct DirectLogs {
    /// The value log that receives the next value, and the memory of its buffers.
    pub(crate) open: Option<(ValueLogWriter, Reservation)>,
    /// The value logs to which the write-ahead log points, with their sizes. The size of a replayed
    /// one is 0, because the flush writes its values again.
    pub(crate) files: BTreeMap<FileNumber, u64>,
    /// The location of each value that the flush need not write.
    pub(crate) placed: BTreeMap<SeqNo, Pointer>,
}
