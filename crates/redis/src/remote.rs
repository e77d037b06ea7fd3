//! Access to the keys of a shard from another node, for work that is not one program of commands.
//!
//! | Module | Contents |
//! |---|---|
//! | `request` | Programs that read and write heads and rows directly |
//! | `parts` | Programs that export, import and restore a collection in parts |
//! | `patch` | Programs that copy a collection row for row, for a mirror |
//! | `edit` | The program that changes one element |
//! | `split` | Divides commands between shards, if no value flows from one shard to another |
//! | `store`, `facts` | Runs any other commands on the node that received them |
//! | `read` | The reads that a shard answers, and repeats before a commit |

mod edit;
mod facts;
mod parts;
mod patch;
mod read;
mod request;
mod split;
mod store;
#[cfg(test)]
pub(crate) mod tests;

pub use edit::Edit;
pub use facts::{Facts, Wanted};
pub use parts::{Part, PartRange, Restore, STRING_PIECE_LEN};
pub use patch::{PatchPage, PatchWrite, Piece};
pub(crate) use read::Answer;
pub use read::{Digest, Read};
pub use request::{Request, Write};
pub use split::Split;
pub(crate) use store::{Footprint, is_valid};
pub use store::{RemoteStore, Setting};
