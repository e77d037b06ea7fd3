//! Bodies of `/patches`, with which a mirror copies a collection row for row.
//!
//! A collection is stored as a header and numbered rows. Their content is opaque to clients, which only pass
//! it from one namespace to another.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::CollectionType;
use crate::json::strict_json::{object, objects, optional_object};

/// One state of a collection, and rows that lead to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Patch {
    /// The type of the collection.
    #[serde(rename = "type")]
    pub kind: CollectionType,
    /// The header, in base64.
    pub header: String,
    /// The time at which the key expires, in milliseconds since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<u64>,
    /// The stored size of all rows of the collection, in bytes.
    pub rows_len: u64,
    /// The checksum of all rows of the collection, in hexadecimal.
    pub checksum: String,
    /// Whether the rows start from an empty collection, so that the patch replaces the key.
    pub whole: bool,
    /// The rows, in the order in which to apply them.
    #[serde(deserialize_with = "objects")]
    pub rows: Vec<PatchRow>,
}

/// One row of a patch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PatchRow {
    /// The number of the row.
    pub number: u64,
    /// The new content, in base64. A deleted row has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
}

/// One page of the rows of a collection.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct PatchReply {
    /// The state of the collection, and the rows of this page.
    pub patch: Patch,
    /// The revision of the collection's latest change.
    pub revision: String,
    /// The parameters of the next page, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<PatchPosition>,
}

/// The start of a page of rows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PatchPosition {
    /// Selects only the rows that have changed after this revision.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
    /// The last row that earlier pages have covered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<u64>,
}

/// A request to apply a patch, or one piece of it.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PatchBody {
    /// The patch.
    #[serde(deserialize_with = "object")]
    pub patch: Patch,
    /// A key in base64url, whose collection the patch moves to the key of the request and changes there.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub moved_from64: Option<String>,
    /// The position of the request, if the rows of the patch take several.
    #[serde(
        default,
        deserialize_with = "optional_object",
        skip_serializing_if = "Option::is_none"
    )]
    pub piece: Option<PatchPiece>,
}

/// The position of one request among those of a patch. Only the last one changes the key.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PatchPiece {
    /// A random number that all pieces of the patch share.
    pub id: u32,
    /// The number of earlier pieces.
    pub number: u32,
    /// Whether the piece completes the patch.
    pub last: bool,
}
