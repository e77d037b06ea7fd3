//! Clamps the numeric values that are out of range but tolerated, and those that depend on another key.

use ringwood_cli_core::units::Bytes;
use ringwood_node::NodeConfig;

use super::schema::{Raw, VALUE_LEN_MAX};

/// Clamps all tolerated values. Returns each changed key with a description of the change.
pub(super) fn clamp(raw: &mut Raw) -> Vec<(&'static str, String)> {
    let mut changes: Vec<_> = raw
        .rows()
        .iter_mut()
        .filter_map(|row| Some((row.key, row.clamp()?)))
        .collect();
    changes.extend(clamp_value_len(raw).map(|change| ("limits.value_len", change)));
    changes
}

/// Lowers `limits.value_len` to the largest value that fits in the configured log segments.
fn clamp_value_len(raw: &mut Raw) -> Option<String> {
    let (given, segment) = (raw.limits.value_len, raw.storage.log_segment_len);
    let mut node = NodeConfig::new(&raw.data_dir);
    node.engine.log_segment_len = segment.0;
    let largest = Bytes(node.value_len_greatest() as u64);
    if given.0 <= largest.0 || given.0 > VALUE_LEN_MAX {
        return None;
    }
    raw.limits.value_len = largest;
    Some(format!(
        "{given} is too large, because a value and its key must fit in half a log segment and \
         storage.log_segment_len is {segment}; using {largest}"
    ))
}
