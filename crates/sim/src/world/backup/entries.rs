//! Reads the entries that a backup must have of a namespace, without the code that follows changes.

use std::sync::Arc;

use bytes::Bytes;
use ringwood_backup::{Cuts, Progress, Result, Source, StoredEntry};
use ringwood_node::Namespace;
use ringwood_types::PartitionId;

use super::port::Port;
use super::restored::read_contents;

/// Returns the entries of a namespace in ascending order. A strong one is read at `cuts`, or else at a new cut.
pub(super) async fn scan(
    port: &Port,
    namespace: &Arc<Namespace>,
    cuts: &Cuts,
) -> Result<Vec<StoredEntry>> {
    if !namespace.policy().is_strong() {
        let contents = read_contents(port, vec![Arc::clone(namespace)]).await?;
        let entry = |(key, values)| StoredEntry {
            key,
            row: None,
            values,
            lease: None,
        };
        return Ok(contents.into_iter().map(entry).collect());
    }
    let mut whole = Progress::new(1);
    whole.cuts = cuts.clone();
    let port = Port {
        share: whole.share(PartitionId::new(0)),
        ..port.clone()
    };
    let (mut entries, mut cursor) = (Vec::new(), None);
    loop {
        let page = port.read_cut(namespace, cursor).await?;
        for item in &page.items {
            let entry = |row: Option<Bytes>, value, expires_at| StoredEntry {
                key: item.key.clone(),
                row,
                values: vec![(value, expires_at)],
                lease: item.record.lease,
            };
            let record = &item.record;
            entries.push(entry(None, record.value.clone(), record.expires_at));
            let (mut after, mut has_more) = (None, record.collection.is_some());
            while has_more {
                let rows = port.read_rows(namespace, &page.cut, item, after).await?;
                let to_entry = |(row, value)| entry(Some(row), value, None);
                entries.extend(rows.rows.into_iter().map(to_entry));
                (has_more, after) = (rows.resume_after.is_some(), rows.resume_after);
            }
        }
        cursor = page.cursor;
        if cursor.is_none() {
            return Ok(entries);
        }
    }
}

/// Describes how `found` differs from `expected`, if it does.
pub(super) fn difference(found: &[StoredEntry], expected: &[StoredEntry]) -> Option<String> {
    let surplus = found.iter().find(|one| !expected.contains(one));
    let lacking = expected.iter().find(|one| !found.contains(one));
    (found != expected).then(|| format!("has {surplus:?} and lacks {lacking:?}"))
}
