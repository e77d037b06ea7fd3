//! Entry points that give fuzz targets access to private parsers, such as those of cursors and frames.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ringwood_types::NamespaceId;
use ringwood_wire::{Encoded, Kind};

use crate::anti_entropy::{
    PackedRows, PullResponse, PushRequest, PushResponse, RefillRequest, RefillResponse,
};
use crate::changes;
use crate::cursor::{CursorError, Position, Secret, sign};
use crate::large::{UploadProbe, UploadReport};
use crate::offline::recovery_plan::{RecoveryPlan, seal_plan};
use crate::storage::large::{Manifest, UploadId, UploadRecord};

const SECRET: Secret = Secret([7; 32]);
const NAMESPACE: NamespaceId = NamespaceId::new(1);

/// Parses arbitrary bytes as a cursor, both as they are and with a valid signature.
///
/// # Panics
/// If an unsigned cursor is accepted, or an accepted cursor does not encode to the same text.
pub fn cursor(bytes: &[u8]) {
    ringwood_strong::client::fuzz_cursors(bytes);
    if let Some(position) = changes::Position::from_bytes(bytes) {
        let again = changes::Position::from_bytes(&position.to_bytes());
        assert_eq!(again, Some(position));
    }
    if let Ok(text) = std::str::from_utf8(bytes) {
        let read = Position::decode(text, &SECRET, NAMESPACE, 2);
        assert_eq!(
            read,
            Err(CursorError::Malformed),
            "an unsigned cursor must be rejected"
        );
    }
    let range = bytes.get(5..13).and_then(|range| range.try_into().ok());
    let range = range.map_or(0, u64::from_le_bytes);
    let signed = URL_SAFE_NO_PAD.encode(sign(&SECRET, bytes.to_vec()));
    if let Ok(position) = Position::decode(&signed, &SECRET, NAMESPACE, range) {
        assert_eq!(position.encode(&SECRET), signed);
    }
}

/// Parses arbitrary bytes as a frame of strong namespaces, of either kind.
pub fn strong_frame(bytes: &[u8]) {
    for kind in [Kind::Strong, Kind::StrongBulk] {
        let _ = ringwood_strong::message::is_well_formed(kind, bytes);
    }
}

/// Parses arbitrary bytes as a manifest, an upload record, and the messages of reclamation.
///
/// # Panics
/// If the chunks of an accepted manifest do not cover its value.
pub fn large_value(bytes: &[u8]) {
    if let Some(manifest) = Manifest::parse(bytes) {
        let last = manifest.chunk_count().saturating_sub(1);
        assert_eq!(manifest.chunk_range(last).end, manifest.len);
    }
    let _ = (UploadId::of_key(bytes), UploadRecord::decode(bytes));
    let _ = (UploadProbe::decode(bytes), UploadReport::decode(bytes));
    // A chunk namespace also stores the positions of feeders.
    let _ = (
        crate::DataOrigin::decode(bytes),
        crate::BootPoint::decode(bytes),
    );
}

/// Parses arbitrary bytes as a recovery plan, both as they are and with a valid header and checksum.
pub fn recovery_plan(bytes: &[u8]) {
    let _ = RecoveryPlan::from_bytes(bytes);
    let _ = RecoveryPlan::from_bytes(&seal_plan(bytes));
}

/// Parses arbitrary bytes as the messages that carry sorted rows, and decompresses such rows.
pub fn sorted_rows(bytes: &[u8]) {
    let _ = (
        PullResponse::decode(bytes),
        PushRequest::decode(bytes),
        PushResponse::decode(bytes),
        RefillRequest::decode(bytes),
        RefillResponse::decode(bytes),
    );
    let _ = PackedRows::decode(bytes).map(|rows| rows.unpack());
    let _ = PackedRows::of_encoded(bytes).unpack();
}

/// Parses arbitrary bytes as the messages of shipping, and decompresses a shipment.
pub fn shipping(bytes: &[u8]) {
    crate::eventual::shipping::fuzz(bytes);
}

/// Replays arbitrary bytes as a record of the dot journal. `db` must be empty.
///
/// # Panics
/// If the record is neither reported as damaged nor added to valid seen-clocks.
pub fn dot_journal(db: &ringwood_lsm::Db, bytes: &[u8]) {
    crate::storage::fuzz_journal(db, bytes).expect("the disk has no faults");
}
