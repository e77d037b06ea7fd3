//! Describes the key ranges that damage has made doubtful.

use ringwood_api::json::DoubtfulRange;
use ringwood_protocol::topology::{Doubt, Topology};

/// Lists the doubtful ranges. Their bounds are users' keys, so they are left out unless `shows_keys`.
pub(super) fn rows(topology: &Topology, shows_keys: bool) -> Vec<DoubtfulRange> {
    let row = |Doubt { owner, keys }: &Doubt| {
        let namespace = topology.namespaces().find(|one| one.id == *owner)?;
        let chunks = keys.namespace != *owner;
        Some(DoubtfulRange {
            namespace: namespace.name.clone(),
            partition: keys.partition.get(),
            chunks,
            keys: (shows_keys && !chunks).then(|| bounds(&keys.start, keys.end.as_deref())),
        })
    };
    topology.doubts().iter().filter_map(row).collect()
}

fn bounds(start: &[u8], end: Option<&[u8]>) -> String {
    let quoted = |key: &[u8]| match str::from_utf8(key) {
        Ok(text) => format!("{text:?}"),
        Err(_) => format!("\"{}\"", key.escape_ascii()),
    };
    let first = match start {
        [] => "from the first key".to_owned(),
        [key @ .., 0] => format!("after {}", quoted(key)),
        key => format!("from {}", quoted(key)),
    };
    match end {
        None => format!("{first} to the last key"),
        Some([key @ .., 0]) => format!("{first} to {}", quoted(key)),
        Some(key) => format!("{first} to before {}", quoted(key)),
    }
}
