//! The layers of a partition: reading them as one sorted stream, and choosing which to reuse.
//!
//! The first backup of a partition writes one layer. Each later backup adds a layer with the keys
//! that differ. A backup reads all live keys anyway, so it compacts by comparing against fewer
//! layers: the new layer then also covers the changes of the layers that were left out.

use std::collections::VecDeque;

use crate::error::Result;
use crate::manifest::{Layer, PartIndex, SegmentRef};
use crate::segment::{Key, Record, Sections, SegmentReader};
use crate::store::Store;

/// The maximum number of layers. A reader holds one segment of each layer in memory.
const LAYERS_MAX: usize = 8;

/// Returns an index with only the oldest layers of `base`, on which the next backup builds.
pub(crate) fn reusable(mut base: PartIndex) -> PartIndex {
    let size = |layer: &Layer| layer.iter().map(|segment| segment.bytes).sum();
    let sizes: Vec<u64> = base.layers.iter().map(size).collect();
    // The bytes of large values are outside the layers.
    let large: u64 = base.large.values().map(|value| value.bytes).sum();
    let live_bytes = base.total().bytes.saturating_sub(large);
    (base.layers).truncate(reusable_count(&sizes, live_bytes));
    if base.layers.is_empty() {
        return PartIndex::default();
    }
    PartIndex {
        layers: base.layers,
        collections: base.collections,
        extended_kinds: base.extended_kinds,
        annotated_heads: base.annotated_heads,
        ..PartIndex::default()
    }
}

fn reusable_count(sizes: &[u64], live_bytes: u64) -> usize {
    // Start again once most of the stored data is obsolete.
    if sizes.iter().sum::<u64>() > 2 * live_bytes {
        return 0;
    }
    if sizes.len() < LAYERS_MAX {
        return sizes.len();
    }
    // Keep a layer only if it is larger than all newer ones together. A change is then uploaded
    // again a logarithmic number of times.
    let is_larger_than_rest = |&count: &usize| sizes[count - 1] > sizes[count..].iter().sum();
    (1..LAYERS_MAX - 1).rfind(is_larger_than_rest).unwrap_or(1)
}

/// Yields the live keys of several layers in ascending order.
pub(crate) struct Merged<'a, S> {
    store: &'a S,
    sections: Sections,
    /// The oldest layer comes first.
    cursors: Vec<Cursor<'a>>,
}

/// The position in one layer.
struct Cursor<'a> {
    unread: VecDeque<&'a SegmentRef>,
    reader: Option<SegmentReader>,
    head: Option<Record>,
}

impl<'a, S: Store> Merged<'a, S> {
    /// Merges the segments of `layers` that are `wanted`. The result is correct for each namespace
    /// whose segments are all wanted.
    pub(crate) fn new(
        store: &'a S,
        layers: &'a [Layer],
        sections: Sections,
        wanted: impl Fn(&SegmentRef) -> bool,
    ) -> Self {
        let cursor = |layer: &'a Layer| Cursor {
            unread: layer.iter().filter(|segment| wanted(segment)).collect(),
            reader: None,
            head: None,
        };
        Self {
            store,
            sections,
            cursors: layers.iter().map(cursor).collect(),
        }
    }

    /// Returns the next key that has a value, or `None` after the last one.
    pub(crate) async fn next(&mut self) -> Result<Option<Record>> {
        loop {
            for cursor in &mut self.cursors {
                cursor.fill(self.store, self.sections).await?;
            }
            match self.take_first() {
                Some(record) if record.fingerprint.is_none() => {}
                record => return Ok(record),
            }
        }
    }

    /// Like [`Self::next`], but skips the keys before `start`.
    pub(crate) async fn skip_to(&mut self, start: &Key) -> Result<Option<Record>> {
        loop {
            match self.next().await? {
                Some(record) if record.key < *start => {}
                record => return Ok(record),
            }
        }
    }

    /// Removes the smallest key from all layers, and returns its record in the newest one.
    fn take_first(&mut self) -> Option<Record> {
        if let [only] = &mut self.cursors[..] {
            return only.head.take();
        }
        let heads = self.cursors.iter().filter_map(|one| one.head.as_ref());
        let first = heads.map(|head| &head.key).min()?.clone();
        let mut newest = None;
        for cursor in &mut self.cursors {
            newest = cursor.head.take_if(|head| head.key == first).or(newest);
        }
        newest
    }
}

impl Cursor<'_> {
    /// Reads the next record into `head`, unless one is there or the layer is exhausted.
    async fn fill(&mut self, store: &impl Store, sections: Sections) -> Result<()> {
        while self.head.is_none() {
            if let Some(reader) = &mut self.reader {
                self.head = reader.next()?;
                if self.head.is_none() {
                    self.reader = None;
                }
            } else if let Some(segment) = self.unread.pop_front() {
                self.reader = Some(SegmentReader::fetch(store, segment, sections).await?);
            } else {
                break;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_series_of_small_changes_stays_within_the_layer_and_upload_limits() {
        const LIVE: u64 = 1000;
        let (mut sizes, mut uploaded) = (vec![LIVE], 0);
        for _ in 0..500 {
            let absorbed: u64 = sizes.drain(reusable_count(&sizes, LIVE)..).sum();
            let layer = (absorbed + LIVE / 100).min(LIVE);
            uploaded += layer;
            sizes.push(layer);
            assert!(sizes.len() <= LAYERS_MAX);
        }
        assert!(uploaded / 500 <= LIVE * 5 / 100, "{uploaded}");
    }

    #[test]
    fn mostly_deleted_data_is_not_reused() {
        assert_eq!(reusable_count(&[1000, 10], 600), 2);
        assert_eq!(reusable_count(&[1000, 10], 400), 0);
    }
}
