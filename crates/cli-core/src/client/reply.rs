//! Prepares the server's JSON responses for output.

use ringwood_api::json::EntryReply;

/// Returns one entry for each sibling, or the entry itself if it has no siblings.
pub fn split_siblings(mut entry: EntryReply) -> Vec<EntryReply> {
    let Some(siblings) = entry.values.take().filter(|values| !values.is_empty()) else {
        return vec![entry];
    };
    let with_key = |sibling| EntryReply {
        key: entry.key.clone(),
        key64: entry.key64.clone(),
        ..sibling
    };
    siblings.into_iter().map(with_key).collect()
}

/// Removes the fields that describe the read and not the stored value. They are not part of the
/// output format of `scan` and `export`.
pub fn keep_stored_fields(entry: &mut EntryReply) {
    (entry.context, entry.ttl) = (None, None);
    (entry.replicas, entry.replica_nodes) = (None, None);
    // Decoding loses the encoding `none`.
    entry.size.inspect(|&size| entry.omit_value(size));
    if entry.not_kept == Some(true) {
        entry.mark_not_kept();
    }
    let siblings = entry.values.iter_mut().flatten();
    siblings.for_each(keep_stored_fields);
}

#[cfg(test)]
mod tests {
    use ringwood_api::json::{ChangeReply, Encoding};
    use serde_json::json;

    use super::*;
    use crate::client::Reply;

    #[test]
    fn items_hold_any_bytes() {
        for key in [&b"plain"[..], b"\xff\x00"] {
            assert_eq!(EntryReply::of_key(key).key_bytes().unwrap(), key);
        }
        let entry = |value: &str, encoding| EntryReply {
            value: Some(value.to_owned()),
            encoding,
            ..EntryReply::default()
        };
        let text = entry("hé", Some(Encoding::Utf8));
        assert_eq!(text.value_bytes().unwrap(), "hé".as_bytes());
        assert_eq!(entry("!", None).value_bytes(), None);
    }

    #[test]
    fn reply_keeps_unknown_fields() {
        let json = json!({ "status": "decided", "epoch": 7, "moves": 2, "future": [1] });
        let reply: Reply<ChangeReply> = serde_json::from_value(json.clone()).unwrap();
        assert_eq!(reply.moves, 2);
        assert_eq!(json!(reply), json);
    }
}
