//! Parses one line of an NDJSON import into put items for a batch.

use ringwood_api::json::{Encoding, EntryReply, Object};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

const NO_VALUE: &str = "expected key or key64, and a value in base64 or with \"encoding\":\"utf8\"";

/// The fields of an export line or an API read response. Unknown fields are rejected, because a
/// misspelled expiry field would otherwise store the value for ever.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Line {
    key: Option<String>,
    key64: Option<String>,
    value: Option<String>,
    encoding: Option<Encoding>,
    content_type: Option<String>,
    expires_at: Option<u64>,
    ttl: Option<Value>,
    /// The siblings of the key, newest first.
    values: Vec<Self>,
    // These fields describe the original write and do not apply to the import.
    #[serde(rename = "version")]
    _version: IgnoredAny,
    #[serde(rename = "context")]
    _context: IgnoredAny,
    #[serde(rename = "replicas")]
    _replicas: IgnoredAny,
    #[serde(rename = "replica_nodes")]
    _replica_nodes: IgnoredAny,
}

/// One value to import.
#[derive(Debug)]
pub(super) struct Put {
    pub(super) key: Vec<u8>,
    pub(super) value_len: usize,
    /// The batch item, or `None` if the value has expired.
    pub(super) item: Option<Value>,
}

/// Parses a line into puts, in the order in which they must be sent. `now` is in Unix milliseconds.
///
/// # Errors
/// A description of the problem with the line.
pub(super) fn read(line: &[u8], now: u64) -> Result<Vec<Put>, String> {
    let parsed = serde_json::from_slice::<Object<Line>>(line);
    let Object(mut line) = parsed.map_err(|error| {
        let why = error.to_string();
        // Strip serde's position: it always reports line 1.
        why.split(" at line ").next().unwrap_or_default().to_owned()
    })?;
    let values = match std::mem::take(&mut line.values) {
        none if none.is_empty() => vec![line],
        values => {
            let of_key = |value| Line {
                key: line.key.clone(),
                key64: line.key64.clone(),
                ..value
            };
            // Send the newest last, so that it wins in a last-write-wins namespace.
            values.into_iter().rev().map(of_key).collect()
        }
    };
    let puts = values.into_iter().map(|value| value.into_put(now));
    puts.collect::<Option<_>>().ok_or_else(|| NO_VALUE.into())
}

impl Line {
    fn into_put(self, now: u64) -> Option<Put> {
        let ttl = match (self.expires_at, self.ttl) {
            (Some(at), _) if at <= now => None,
            (Some(at), _) => Some((at - now).div_ceil(1000).into()),
            // Override the namespace's default TTL, so that a value without expiry stays that way.
            (None, ttl) => Some(ttl.unwrap_or_else(|| "never".into())),
        };
        let item = EntryReply {
            key: self.key,
            key64: self.key64,
            value: self.value,
            encoding: self.encoding,
            content_type: self.content_type,
            ..EntryReply::default()
        };
        Some(Put {
            key: item.key_bytes()?,
            value_len: item.value_bytes()?.len(),
            item: ttl.map(|ttl| {
                let mut put = json!(item);
                (put["op"], put["ttl"]) = ("put".into(), ttl);
                put
            }),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadlines_and_times_to_live_are_kept() {
        let ttl = |fields: &str| {
            let line = format!("{{\"key\":\"k\",\"value\":\"YQ==\"{fields}}}");
            let [put] = <[Put; 1]>::try_from(read(line.as_bytes(), 1000).unwrap()).unwrap();
            put.item.map(|item| item["ttl"].clone())
        };
        assert_eq!(ttl(""), Some("never".into()));
        assert_eq!(ttl(",\"expires_at\":3001"), Some(3.into()));
        assert_eq!(ttl(",\"expires_at\":1000"), None);
        assert_eq!(ttl(",\"ttl\":60"), Some(60.into()));
        assert_eq!(ttl(",\"ttl\":\"never\""), Some("never".into()));
        // API responses contain both fields, and the absolute time is more precise.
        assert_eq!(ttl(",\"ttl\":60,\"expires_at\":3001"), Some(3.into()));
    }

    #[test]
    fn invalid_lines_are_rejected_with_a_reason() {
        for (bad, why) in [
            ("x", "expected value"),
            ("{}", "expected key"),
            ("{\"key\":\"a\"}", "expected key"),
            ("{\"key\":\"a\",\"value\":\"!\"}", "expected key"),
            (
                "{\"key\":\"a\",\"key64\":\"YQ\",\"value\":\"\"}",
                "expected key",
            ),
            ("[\"a\",null,\"YQ==\"]", "invalid type"),
            (
                "{\"key\":\"a\",\"value\":\"\",\"expires\":5}",
                "unknown field `expires`",
            ),
        ] {
            let message = read(bad.as_bytes(), 0).unwrap_err();
            assert!(
                message.starts_with(why) && !message.contains("column"),
                "{bad}: {message}"
            );
        }
    }

    #[test]
    fn newest_sibling_is_sent_last() {
        let line =
            br#"{"key":"k","values":[{"value":"Yg==","version":"2"},{"value":"YQ=="}],"context":"c"}"#;
        let puts = read(line, 0).unwrap();
        let values: Vec<_> = puts
            .iter()
            .map(|put| put.item.as_ref().unwrap()["value"].clone())
            .collect();
        assert_eq!(values, ["YQ==", "Yg=="]);
        assert!(puts.iter().all(|put| put.key == b"k"));
    }
}
