//! Repair of tables: checks each table, rewrites the corrupt ones, and places the results so that
//! they hide no newer data.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use ringwood_env::Clock;

use crate::admin::verify::{check_table, corruption_of, held_entries, table_files};
use crate::batch::KeyspaceNumber;
use crate::cache::BlockCache;
use crate::compaction::files::TableFiles;
use crate::compaction::job::Compaction;
use crate::compaction::output::Cuts;
use crate::compaction::retain::Retention;
use crate::cursor::{BlockRead, Cursor};
use crate::error::{Corruption, CorruptionKind, Result};
use crate::files::{FileNumber, table_path};
use crate::iter::MergeCursor;
use crate::key::{InternalKey, Kind, SeqNo, split_deadline};
use crate::manifest::{BOTTOM, Edit, State};
use crate::options::KeyspaceOptions;
use crate::range_tombstone::{RangeTombstones, Readers};
use crate::sstable::{
    self, Block, Pointer, Salvaged, TableMeta, TableOptions, TableOwner, TableReader, TableWriter,
};
use crate::util::rate_limiter::{IoPriority, RateLimiter};

use super::{DataLoss, KeyRange, Quarantined, RepairContext, values};

/// Checks every table of `state`, and returns a state in which the corrupt tables are replaced.
pub(super) fn repair(context: &mut RepairContext<'_>, state: &State) -> Result<State> {
    let mut repaired = state.clone();
    for (id, keyspace) in &state.keyspaces {
        let owner = TableOwner {
            id: *id,
            name: keyspace.name.as_str().into(),
        };
        let (mut levels, mut tables) = (Vec::new(), Vec::new());
        for (level, meta) in keyspace.tables.values() {
            let path = table_path(&context.options.path, meta.number);
            let sound = match check_table(&*context.disk, &path, &owner, meta) {
                Ok(()) => Some(TableMeta::clone(meta)),
                Err(error) => {
                    let is_bottom = usize::from(*level) == BOTTOM;
                    let options = TableOptions::new(owner.clone(), &keyspace.options, is_bottom);
                    save(
                        context,
                        corruption_of(error)?,
                        options,
                        Some(meta),
                        meta.number,
                    )?
                }
            };
            if let Some(table) = sound {
                levels.push(*level);
                tables.push(table);
            }
        }
        values::repair(
            context,
            &TableOptions::new(owner, &keyspace.options, false),
            &mut tables,
        )?;
        let removed = keyspace
            .tables
            .values()
            .map(|(level, meta)| Edit::RemoveTable {
                keyspace: *id,
                level: *level,
                number: meta.number,
            });
        // INVARIANT repair-3: a salvaged table has a subset of the original's keys and sequence
        // numbers.
        let added = levels
            .into_iter()
            .zip(tables)
            .map(|(level, meta)| Edit::AddTable {
                keyspace: *id,
                level,
                meta: Arc::new(meta),
            });
        for edit in removed.chain(added) {
            repaired
                .apply(&edit)
                .expect("one table takes another's place");
        }
    }
    Ok(repaired)
}

/// Builds a state from all tables in the directory. `hint` is an earlier state of the store.
pub(super) fn rebuild(context: &mut RepairContext<'_>, hint: &State) -> Result<State> {
    let mut found: BTreeMap<KeyspaceNumber, KeyspaceTables> = BTreeMap::new();
    for (id, keyspace) in &hint.keyspaces {
        let name = keyspace.name.clone();
        let options = keyspace.options.clone();
        found.insert(*id, KeyspaceTables::new(name, options));
    }
    for number in table_files(&*context.disk, context.options)? {
        let Some((owner, meta)) = identify(context, hint, number)? else {
            continue;
        };
        let was_dropped = owner.id < hint.next_keyspace && !hint.keyspaces.contains_key(&owner.id);
        if !was_dropped {
            let new = || KeyspaceTables::new(owner.name.to_string(), KeyspaceOptions::default());
            found.entry(owner.id).or_insert_with(new).tables.push(meta);
        }
    }
    let mut state = State::default();
    let mut apply = |edit: Edit| state.apply(&edit).expect("it is made in order");
    apply(Edit::Identity(identity(context, hint)));
    let mut names = std::collections::BTreeSet::new();
    for (id, mut keyspace) in found {
        while !names.insert(keyspace.name.clone()) {
            keyspace.name = format!("{}-{}", keyspace.name, id.0);
        }
        apply(Edit::CreateKeyspace {
            id,
            name: keyspace.name.clone(),
            options: keyspace.options.clone(),
        });
        let flushed = hint
            .keyspaces
            .get(&id)
            .map_or(SeqNo::ZERO, |one| one.flushed);
        let upto = keyspace.tables.iter().map(|table| table.last_seq).max();
        apply(Edit::Flushed {
            keyspace: id,
            upto: upto.unwrap_or(SeqNo::ZERO).max(flushed),
        });
        for meta in one_level(context, id, keyspace)? {
            apply(Edit::AddTable {
                keyspace: id,
                level: u8::try_from(BOTTOM).expect("there are seven levels"),
                meta: Arc::new(meta),
            });
        }
    }
    apply(Edit::NextKeyspace(hint.next_keyspace));
    apply(Edit::LastSeq(hint.last_seq));
    apply(Edit::ClockHigh(hint.clock_high));
    Ok(state)
}

/// A keyspace reconstructed from its tables.
struct KeyspaceTables {
    name: String,
    options: KeyspaceOptions,
    tables: Vec<TableMeta>,
}

impl KeyspaceTables {
    fn new(name: String, options: KeyspaceOptions) -> Self {
        Self {
            name,
            options,
            tables: Vec::new(),
        }
    }
}

fn identity(context: &RepairContext<'_>, hint: &State) -> u128 {
    let random = &context.options.random;
    match hint.identity {
        0 => u128::from(random.next_u64()) << 64 | u128::from(random.next_u64()),
        known => known,
    }
}

/// Returns a table's keyspace and metadata, after salvaging the table if it is corrupt.
fn identify(
    context: &mut RepairContext<'_>,
    hint: &State,
    number: FileNumber,
) -> Result<Option<(TableOwner, TableMeta)>> {
    let path = table_path(&context.options.path, number);
    let cache = BlockCache::<Block>::new(0);
    let checked = TableReader::open(&*context.disk, &path, number, cache)
        .and_then(|table| table.verify().map(|()| table));
    let damage = match checked {
        Ok(table) => {
            let properties = table.properties();
            return Ok(Some((properties.owner.clone(), properties.meta.clone())));
        }
        Err(error) => corruption_of(error)?,
    };
    let salvaged = match sstable::salvage(&*context.disk, &path, number, &mut |_, _| Ok(())) {
        Err(error) if error.is_refusal() => return Err(error),
        salvaged => salvaged.ok(),
    };
    let properties = salvaged.and_then(|salvaged| salvaged.properties);
    let listed = hint.keyspaces.iter().find_map(|(id, keyspace)| {
        let (_, meta) = keyspace.tables.get(&number)?;
        let owner = TableOwner {
            id: *id,
            name: keyspace.name.as_str().into(),
        };
        Some((owner, TableMeta::clone(meta)))
    });
    let known = properties
        .map(|properties| (properties.owner, properties.meta))
        .or(listed);
    let Some((owner, meta)) = known else {
        lose_whole(context, damage, None);
        return Ok(None);
    };
    let options = hint.keyspaces.get(&owner.id).map(|one| one.options.clone());
    let options = TableOptions::new(owner.clone(), &options.unwrap_or_default(), true);
    let saved = save(context, damage, options, Some(&meta), number)?;
    Ok(saved.map(|meta| (owner, meta)))
}

/// Writes the intact entries of a corrupt table to a new table. Returns `None` if there are none.
fn save(
    context: &mut RepairContext<'_>,
    damage: Corruption,
    options: TableOptions,
    expected: Option<&TableMeta>,
    number: FileNumber,
) -> Result<Option<TableMeta>> {
    let keyspace = options.owner.name.to_string();
    if let CorruptionKind::MissingFile | CorruptionKind::Foreign = damage.kind {
        lose_whole(context, damage, expected.map(|meta| (keyspace, meta)));
        return Ok(None);
    }
    let path = table_path(&context.options.path, number);
    if let Some(meta) = expected
        && is_foreign(context, &path, meta)?
    {
        let foreign = Corruption::new(&path, 0, CorruptionKind::Foreign);
        context.problem(damage);
        lose_whole(context, foreign, Some((keyspace, meta)));
        return Ok(None);
    }
    context.problem(damage);
    context.quarantine.push(Quarantined {
        path: path.clone(),
        link: true,
    });
    let new_number = context.numbers.issue();
    let new_path = table_path(&context.options.path, new_number);
    let created_at = expected.map_or(context.now, |meta| meta.created_at_ms);
    let disk = Arc::clone(&context.disk);
    let mut writer = TableWriter::create(disk, &new_path, new_number, options, created_at)?;
    let salvaged = copy_intact(context, &path, number, &mut writer)?;
    let saved = writer.entries();
    context.report.table_entries_saved += saved;
    note_loss(context, &path, keyspace, expected, &salvaged, saved);
    if saved == 0 {
        // No manifest lists this file, so the next open removes it if this call fails.
        drop(writer);
        let _ = context.disk.remove_file(&new_path);
        return Ok(None);
    }
    let meta = writer.finish()?;
    context.report.tables_rewritten += 1;
    context.last_seq = context.last_seq.max(meta.last_seq);
    Ok(Some(meta))
}

/// INVARIANT repair-3: whether the remains of a corrupt table show that it is not the `expected`
/// table.
fn is_foreign(context: &RepairContext<'_>, path: &Path, expected: &TableMeta) -> Result<bool> {
    let keys = expected.smallest()..=expected.largest();
    let seqs = expected.first_seq..=expected.last_seq;
    let mut has_foreign_entry = false;
    let salvaged = sstable::salvage(&*context.disk, path, expected.number, &mut |key, _| {
        has_foreign_entry |= key < *keys.start() || key > *keys.end() || !seqs.contains(&key.seq());
        Ok(())
    })?;
    Ok(match salvaged.properties {
        // Ignore the size: it comes from the file, which may be truncated.
        Some(properties) => {
            let len = expected.len;
            TableMeta {
                len,
                ..properties.meta
            } != *expected
        }
        None => has_foreign_entry,
    })
}

/// Adds every intact, valid entry of the table at `path` to `writer`.
fn copy_intact(
    context: &RepairContext<'_>,
    path: &Path,
    number: FileNumber,
    writer: &mut TableWriter,
) -> Result<Salvaged> {
    let mut last: Option<Vec<u8>> = None;
    let salvaged = sstable::salvage(&*context.disk, path, number, &mut |key, value| {
        let last_key = last.as_deref().and_then(InternalKey::decode);
        let is_valid = match key.kind() {
            Kind::Put | Kind::Delete => true,
            Kind::PutExpiring => split_deadline(value).is_some(),
            Kind::Pointer | Kind::PointerExpiring => Pointer::of(key.kind(), value).is_some(),
            Kind::RangeDelete => false,
        };
        if is_valid && last_key.is_none_or(|last| last < key) {
            writer.add(key, value)?;
            let last = last.get_or_insert_default();
            last.clear();
            key.encode_to(last);
        }
        Ok(())
    })?;
    for tombstone in &salvaged.range_tombstones {
        writer.add_range_tombstone(tombstone);
    }
    Ok(salvaged)
}

/// Reports the entries of a table that could not be salvaged, if any.
fn note_loss(
    context: &mut RepairContext<'_>,
    path: &Path,
    keyspace: String,
    expected: Option<&TableMeta>,
    salvaged: &Salvaged,
    saved: u64,
) {
    let before = expected.map(|meta| meta.entries + meta.range_deletes);
    let entries = before.map(|before| before.saturating_sub(saved));
    if entries == Some(0) {
        return;
    }
    let (first, last) = expected.map_or((None, None), |meta| {
        let bounds = (meta.smallest().user.to_vec(), meta.largest().user.to_vec());
        (Some(bounds.0), Some(bounds.1))
    });
    let mut loss = DataLoss {
        file: path.to_owned(),
        keyspace: Some(keyspace),
        entries,
        ..DataLoss::default()
    };
    for lost in salvaged.lost.iter().filter(|lost| held_entries(lost)) {
        loss.bytes.push(lost.bytes.clone());
        let keys = KeyRange {
            start: lost.after.clone().or_else(|| first.clone()),
            end: lost.before.clone().or_else(|| last.clone()),
        };
        if !loss.keys.contains(&keys) {
            loss.keys.push(keys);
        }
    }
    // Lost range tombstones may have covered any key of the table.
    let had_ranges = expected.is_none_or(|meta| meta.range_deletes > 0);
    if had_ranges && salvaged.range_tombstones.is_empty() {
        loss.keys = vec![KeyRange {
            start: first,
            end: last,
        }];
    }
    context.report.lost.push(loss);
}

/// Reports a table as entirely lost, because it is missing, foreign or of an unknown keyspace.
fn lose_whole(
    context: &mut RepairContext<'_>,
    damage: Corruption,
    known: Option<(String, &TableMeta)>,
) {
    context.quarantine.push(Quarantined {
        path: damage.file.clone(),
        link: true,
    });
    let keys = known.iter().map(|(_, meta)| KeyRange {
        start: Some(meta.smallest().user.to_vec()),
        end: Some(meta.largest().user.to_vec()),
    });
    let entries = known
        .as_ref()
        .map(|(_, meta)| meta.entries + meta.range_deletes);
    context.report.lost.push(DataLoss {
        file: damage.file.clone(),
        keys: keys.collect(),
        entries,
        keyspace: known.map(|(keyspace, _)| keyspace),
        bytes: Vec::new(),
    });
    context.problem(damage);
}

/// INVARIANT repair-3: arranges tables of unknown age in one level. Overlapping tables are merged,
/// and the others are kept as they are.
fn one_level(
    context: &mut RepairContext<'_>,
    id: KeyspaceNumber,
    mut keyspace: KeyspaceTables,
) -> Result<Vec<TableMeta>> {
    let owner = TableOwner {
        id,
        name: keyspace.name.as_str().into(),
    };
    // ORDER: repair value logs before merging. An obsolete table may hold a pointer to a value that
    // has since moved. That pointer becomes a tombstone, which loses in the merge to the same
    // change with its value.
    values::repair(
        context,
        &TableOptions::new(owner.clone(), &keyspace.options, true),
        &mut keyspace.tables,
    )?;
    keyspace
        .tables
        .sort_by(|a, b| a.smallest().cmp(&b.smallest()));
    let mut groups: Vec<Vec<TableMeta>> = Vec::new();
    for table in keyspace.tables.drain(..) {
        let start = table.smallest().user.to_vec();
        match groups.last_mut() {
            Some(group) if group.iter().any(|other| other.reaches(&start)) => group.push(table),
            _ => groups.push(vec![table]),
        }
    }
    let mut level = Vec::new();
    for group in groups {
        match <[TableMeta; 1]>::try_from(group) {
            Ok([only]) => level.push(only),
            Err(group) => level.extend(merge(context, &owner, &keyspace.options, &group)?),
        }
    }
    Ok(level)
}

/// Merges tables into new ones that do not overlap, keeping the newest change to each key.
fn merge(
    context: &mut RepairContext<'_>,
    owner: &TableOwner,
    options: &KeyspaceOptions,
    tables: &[TableMeta],
) -> Result<Vec<TableMeta>> {
    let mut cursors: Vec<Box<dyn Cursor>> = Vec::new();
    let mut ranges = Vec::new();
    for meta in tables {
        let path = table_path(&context.options.path, meta.number);
        let cache = BlockCache::<Block>::new(0);
        let reader = TableReader::open(&*context.disk, &path, meta.number, cache)?;
        ranges.push(Arc::clone(reader.range_tombstones()));
        let read = BlockRead {
            fill_cache: false,
            ..BlockRead::default()
        };
        cursors.push(Box::new(reader.cursor(read)));
    }
    let clock = Arc::clone(&context.options.clock) as Arc<dyn Clock>;
    let retention = keep_newest();
    let compaction = Compaction {
        inputs: MergeCursor::new(cursors),
        tombstones: RangeTombstones::merged(&ranges, Readers::At(&retention.snapshots)),
        retention,
        cuts: Cuts::beside(options.table_len, []),
        tables: TableFiles::new(
            Arc::clone(&context.disk),
            context.options.path.clone(),
            TableOptions::new(owner.clone(), options, true),
            context.now,
            || context.numbers.issue(),
        ),
        rate: &RateLimiter::new(None, clock, |_| {}),
        io_priority: IoPriority::Compaction,
        cancelled: &NEVER,
    };
    let made = compaction.run()?.expect("it is never cancelled").tables;
    context.report.tables_rewritten += made.len() as u64;
    Ok(made)
}

static NEVER: AtomicBool = AtomicBool::new(false);

/// Keeps the newest change to each key, including tombstones, because older data may exist below.
/// Nothing expires.
pub(super) fn keep_newest<'a>() -> Retention<'a> {
    Retention {
        snapshots: vec![SeqNo::MAX],
        held_after: SeqNo::MAX,
        older_below: &|_, _| true,
        expiry_filter: None,
        now: 0,
        recent: None,
    }
}
