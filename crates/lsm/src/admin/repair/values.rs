//! Value logs: nothing points into a damaged one any more.
//!
//! Its intact values go back beside their keys, until the next compaction separates them again. The key of a
//! value that is lost is known, so it is deleted: no older value shows in its place.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Aside, Bench, KeyRange, Loss};
use crate::admin::verify::{PlainValues, damaged_values, walk_table};
use crate::error::{Error, Result};
use crate::files::{FileKind, FileNumber, table_path};
use crate::key::{InternalKey, Kind};
use crate::manifest::State;
use crate::range_tombstone::Fragment;
use crate::sstable::{Pointer, TableMeta, TableOptions, TableWriter};

/// Replaces those of a keyspace's sound tables that point into a damaged value log. INVARIANT repair-3: each
/// has the keys and sequence numbers that it had.
pub(super) fn mend(
    bench: &mut Bench<'_>,
    options: &TableOptions,
    tables: &mut [TableMeta],
) -> Result<()> {
    let mut losses = BTreeMap::new();
    for table in &*tables {
        for (log, damage) in damaged_values(&*bench.disk, bench.options, table)? {
            let loss = Loss {
                file: damage.file.clone(),
                keyspace: Some(options.owner.name.to_string()),
                ..Loss::default()
            };
            losses.insert(log, loss);
            bench.problem(damage);
        }
    }
    for table in tables {
        if table.references.logs().any(|log| losses.contains_key(&log)) {
            *table = rewrite(bench, options, table, &mut losses)?;
        }
    }
    for loss in losses.into_values() {
        bench.asides.push(Aside {
            path: loss.file.clone(),
            link: true,
        });
        bench.report.lost.push(loss);
    }
    Ok(())
}

/// INVARIANT repair-4: the next open would remove them. Which logs a lost table pointed into is not always known,
/// nor, without a manifest, that one is lost: so all are kept that `state` does not need.
pub(super) fn set_orphans_aside(bench: &mut Bench<'_>, state: &State) -> Result<()> {
    let is_table = |loss: &Loss| matches!(FileKind::of(&loss.file), Some(FileKind::Table(_)));
    if !bench.report.manifest_rebuilt && !bench.report.lost.iter().any(is_table) {
        return Ok(());
    }
    let tables = state.keyspaces.values().flat_map(|one| one.tables.values());
    let needed: BTreeSet<_> = tables
        .flat_map(|(_, meta)| meta.references.logs())
        .collect();
    let directory = &bench.options.path;
    let names = bench.disk.read_dir(directory);
    for entry in names.map_err(|error| Error::io("list", directory, error))? {
        let path = bench.options.file(&entry.name);
        let is_orphan =
            matches!(FileKind::of(&path), Some(FileKind::ValueLog(log)) if !needed.contains(&log));
        let aside = Aside { path, link: true };
        if is_orphan && !bench.asides.contains(&aside) {
            bench.asides.push(aside);
        }
    }
    Ok(())
}

fn rewrite(
    bench: &mut Bench<'_>,
    options: &TableOptions,
    table: &TableMeta,
    losses: &mut BTreeMap<FileNumber, Loss>,
) -> Result<TableMeta> {
    let number = bench.numbers.issue();
    let path = table_path(&bench.options.path, number);
    let disk = Arc::clone(&bench.disk);
    let mut writer =
        TableWriter::create(disk, &path, number, options.clone(), table.created_at_ms)?;
    let mut values = PlainValues::new(&*bench.disk, bench.options);
    let old = walk_table(&*bench.disk, bench.options, table, |key, stored| {
        let pointer = Pointer::of(key.kind(), stored);
        let Some((pointer, loss)) = pointer.and_then(|one| Some((one, losses.get_mut(&one.log)?)))
        else {
            return writer.add(key, stored);
        };
        let key_as = |kind| InternalKey::new(key.user, key.seq(), kind);
        let Ok(value) = values.read(pointer)? else {
            note(loss, key.user, pointer);
            return writer.add(key_as(Kind::Delete), &[]);
        };
        let (deadline, _) = key.kind().split(stored);
        bench.report.table_entries_saved += 1;
        writer.add(key_as(key.kind().inline()), &[deadline, &value].concat())
    })?;
    for tombstone in old.range_tombstones().iter().flat_map(Fragment::tombstones) {
        writer.add_range_tombstone(&tombstone);
    }
    bench.report.tables_rewritten += 1;
    writer.finish()
}

/// Notes a lost value; those that lay side by side are one stretch.
fn note(loss: &mut Loss, key: &[u8], pointer: Pointer) {
    *loss.entries.get_or_insert(0) += 1;
    let key = Some(key.to_vec());
    match (loss.bytes.last_mut(), loss.keys.last_mut()) {
        (Some(bytes), Some(keys)) if bytes.end == pointer.block.offset => {
            bytes.end = pointer.block.end();
            keys.end = key;
        }
        _ => {
            loss.bytes.push(pointer.block.offset..pointer.block.end());
            loss.keys.push(KeyRange {
                start: key.clone(),
                end: key,
            });
        }
    }
}
