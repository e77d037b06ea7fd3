//! The write-ahead log (WAL). Every change is written to it, in order, before it enters a memtable.
//!
//! The log is a sequence of recycled files called *segments*. Each commit group is one *frame*.
//!
//! - [`format`](mod@format) defines the bytes on disk, and [`frame`] buffers a group so that it can
//!   be written without a copy.
//! - [`writer`] appends frames, and [`segment`] creates and recycles segments.
//! - [`cipher`] derives the keys of encrypted segments.
//! - [`segment_reader`] finds the frames of one segment, and [`crc_correct`] corrects single bytes.
//! - [`reader`] replays the log and detects a torn tail, and [`recover`](mod@recover) makes the
//!   replayed frames durable.
//!
//! The manifest records which segments are live. [`commit`](crate::write::commit) forms the groups.
//!
//! # Invariants
//! 1. `wal-1` A frame is accepted only in the segment for which it was written. Its checksum is
//!    salted with the segment's secret, and it contains the segment's number, which is never
//!    reused. The old contents of a recycled file are therefore never mistaken for frames.
//! 2. `wal-2` Replay yields a prefix of the writes. Sequence numbers are contiguous from frame to
//!    frame, also across segments, and nothing after a hole is accepted.
//! 3. `wal-3` A hole is accepted as a *torn tail* only if there is no evidence that the missing
//!    bytes were durable. Every frame records the position up to which the log was durable when the
//!    frame was built. A hole below such a watermark is corruption and causes an error.
//! 4. `wal-4` A page with synced bytes is never rewritten with different contents, because a synced
//!    frame is padded to the end of its page. A torn write therefore cannot damage acknowledged
//!    data.
//! 5. `wal-5` Direct and buffered writes do not mix. The log uses direct I/O only when it has no
//!    dirty bytes in the page cache.
//! 6. `wal-6` Recovery relies only on frames that lie below a watermark, or that it has rewritten
//!    and synced. Being able to read and sync a frame does not prove that it is on disk.
//! 7. `wal-7` A frame with one wrong byte is read as the original frame if its checksum identifies
//!    the byte and an independent hash agrees. A crash can leave such a frame too; it is then an
//!    unacknowledged write that is recovered intact. Without this rule, corruption of the last
//!    frame could not be distinguished from a torn write.
//! 8. `wal-8` No later frame has a watermark for the last one. The lock file therefore notes each
//!    synced frame before its writes are acknowledged, and a torn tail below that note is corruption.
//!    The note is not synced, so it can be too low after a power failure, but never too high.
//! 9. `wal-9` A group that is refused for lack of space is never replayed, and no other frame is
//!    written at its position. The manifest seals the log before it continues in a new segment.

mod cipher;
mod crc_correct;
pub(crate) mod format;
pub(crate) mod frame;
pub(crate) mod reader;
mod recover;
pub(crate) mod salvage;
pub(crate) mod segment;
mod segment_reader;
mod tail;
pub(crate) mod writer;

#[cfg(any(fuzzing, test))]
pub(crate) mod fuzz;
#[cfg(test)]
mod tests;

pub(crate) use format::payload_len_max;
pub(crate) use frame::Frame;
pub(crate) use reader::{Recovered, TornTail, holds_frames, read_log};
pub(crate) use recover::{recover, recover_in_parallel};
pub(crate) use salvage::salvage;
pub(crate) use segment::{FIRST_LEN, Preparation, Segment, SegmentPool, segment_len_for};
pub(crate) use segment_reader::{LiveSegment, is_encrypted};
pub(crate) use tail::Tail;
pub(crate) use writer::LogWriter;
