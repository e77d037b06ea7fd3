//! Access to the keys of a shard from another node, for work that is not one program of commands.
//!
//! | Module | Contents |
//! |---|---|
//! | `request` | Programs that read and write heads and rows directly |
//! | `parts` | Programs that export, import and restore a collection in parts |
//! | `edit` | The program that changes one element |
//! | `split` | Divides commands between shards, if no value flows from one shard to another |
//! | `store`, `facts` | Runs any other commands on the node that received them |

mod edit;
mod facts;
mod parts;
mod request;
mod split;
mod store;
#[cfg(test)]
mod tests;

pub use edit::Edit;
pub use facts::{Facts, Wanted};
pub use parts::{Part, PartRange, Restore, STRING_PIECE_LEN};
pub use request::{Request, Write};
pub use split::Split;
pub use store::{RemoteStore, Setting};
