//! Bodies of the routes that change the mode of a namespace.
//!
//! A change of mode fills a *copy*, which is a standby in the other mode, and then *swaps* the two namespaces.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::standby::TermId;

/// A request for the copy that a change of mode fills. A repeated request returns the same copy.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ModeBody {
    /// The new mode: `eventual` or `strong`.
    pub mode: String,
    /// Whether the shards of a strong copy split as they grow.
    #[serde(default)]
    pub auto_split: bool,
    /// Whether to make all checks, and to change nothing.
    #[serde(default)]
    pub dry_run: bool,
}

/// The copy that a change of mode fills.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ModeReply {
    /// The name of the copy until the swap.
    pub copy: String,
    /// The fields of the policy that are set, and that the new mode lacks.
    pub dropped: Vec<String>,
    /// Whether the old namespace will go to the trash. Otherwise the swap deletes it.
    pub has_trash: bool,
    /// Whether a backup or a restore is running. A swap is refused until it has ended.
    pub is_blocked: bool,
}

/// A request to give the copy the name and the tokens of its source. It fails with `TERM_ENDED` if either term differs.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SwapBody {
    /// The term in which the source is stopped. The caller must have fenced it, and copied all its writes.
    pub source: TermId,
    /// The term of the copy, which the source names as its successor.
    pub copy: TermId,
}
