//! Repair of the write-ahead log. An intact log is left alone. Otherwise all of its intact frames
//! are flushed to L0 tables. A tombstone replaces a damaged direct value, so that no older value
//! reappears.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use crate::admin::verify::corruption_of;
use crate::background::flush::Flush;
use crate::batch::{BatchEntry, BatchReader, KeyspaceNumber};
use crate::compaction::files::TableFiles;
use crate::error::{Corruption, CorruptionKind, Error, Result};
use crate::files::{DataFile, FileKind};
use crate::key::{InternalKey, Kind, SeqNo};
use crate::manifest::{Edit, LogPart, State};
use crate::memtable::Memtable;
use crate::options::KeyspaceOptions;
use crate::range_tombstone::Readers;
use crate::recovery::{self, DirectReader};
use crate::sstable::{TableOptions, TableOwner};
use crate::util::rate_limiter::RateLimiter;
use crate::wal::{self, LiveSegment};

use super::catalog::Catalog;
use super::{DataLoss, KeyRange, Quarantined, RepairContext};

/// Adds the log's changes to `state` as tables, unless normal recovery can replay the log.
pub(super) fn repair(
    context: &mut RepairContext<'_>,
    catalog: &Catalog,
    state: &mut State,
    noted: Option<u64>,
) -> Result<()> {
    let segments = if catalog.is_trusted {
        let live = recovery::live_segments(context.options, &catalog.state);
        let mut direct = DirectReader::new(&*context.disk, &context.options.path);
        let read = wal::read_log(&*context.disk, &live, &mut |frame| {
            let batches = BatchReader::new(frame.payload);
            if batches.clone().any(|entry| entry.is_err()) {
                let (at, kind) = (frame.position.offset, CorruptionKind::Encoding);
                return Err(Corruption::new(frame.file, at, kind).into());
            }
            direct.resolve(&catalog.state, frame.payload, frame.first_seq)?;
            recovery::check_keyspaces_known(context.options, &catalog.state, batches)
        });
        let direct_logs = direct.take_used();
        match read {
            Ok(sound) => {
                let Err(error) = recovery::check_tail(&catalog.state, &sound, noted) else {
                    context.report.healed.extend(sound.corrected);
                    context.direct_logs.extend(direct_logs.into_keys());
                    return Ok(());
                };
                let damage = corruption_of(error)?;
                context.problem(damage.clone());
                replay(context, &live, state)?;
                // A salvage takes the bad frame for a torn write, which is no loss.
                if !context
                    .report
                    .lost
                    .iter()
                    .any(|lost| lost.file == damage.file)
                {
                    let skipped = sound
                        .torn
                        .map(|torn| torn.offset..torn.offset + torn.skipped_bytes);
                    context.report.lost.push(DataLoss {
                        file: damage.file,
                        bytes: Vec::from_iter(skipped),
                        ..DataLoss::default()
                    });
                }
                return Ok(());
            }
            Err(error) => context.problem(corruption_of(error)?),
        }
        live
    } else {
        segments_found(context, &catalog.state)?
    };
    replay(context, &segments, state)
}

/// The segments in the directory that the earlier state `hint` does not mark as obsolete.
fn segments_found(context: &RepairContext<'_>, hint: &State) -> Result<Vec<LiveSegment>> {
    let path = &context.options.path;
    let names = context
        .disk
        .read_dir(path)
        .map_err(|error| Error::io("list", path, error))?;
    let mut segments = Vec::new();
    for entry in names {
        if let Some(FileKind::Log(number)) = FileKind::parse(&entry.name) {
            let end = match hint.log_part(number) {
                LogPart::Whole => None,
                LogPart::Until(end) => Some(end),
                LogPart::Nothing => continue,
            };
            segments.push(recovery::segment(context.options, number, end));
        }
    }
    segments.sort_unstable_by_key(|segment| segment.number);
    Ok(segments)
}

fn replay(
    context: &mut RepairContext<'_>,
    segments: &[LiveSegment],
    state: &mut State,
) -> Result<()> {
    let disk = Arc::clone(&context.disk);
    let mut malformed = Vec::new();
    let mut replay = Replay {
        direct: DirectReader::new(&*disk, &context.options.path),
        context,
        state,
        memtables: BTreeMap::new(),
        skipped: BTreeSet::new(),
    };
    let found = wal::salvage(&*disk, segments, &mut |frame| {
        let entries: Result<Vec<_>, _> = BatchReader::new(frame.payload).collect();
        match entries {
            Ok(entries) => {
                for (entry, offset) in entries.into_iter().zip(0..) {
                    replay.insert(entry, frame.first_seq.plus(offset))?;
                }
                let clock = Edit::ClockHigh(frame.time_ms);
                replay
                    .state
                    .apply(&clock)
                    .expect("a bound contradicts nothing");
            }
            Err(_) => malformed.push((frame.file.to_owned(), frame.position.offset, frame.count)),
        }
        Ok(())
    })?;
    replay.flush_all()?;
    for (file, offset, count) in malformed {
        context.problem(Corruption::new(&file, offset, CorruptionKind::Encoding));
        lose(context, file, None, Some(count.into()));
    }
    context.report.healed.extend(found.corrected);
    for lost in found.lost {
        context.problem(lost.to_corruption());
        let bytes = (!lost.bytes.is_empty()).then_some(lost.bytes);
        lose(context, lost.file, bytes, lost.entries);
    }
    *state = state.without_logs();
    Ok(())
}

fn lose(
    context: &mut RepairContext<'_>,
    file: std::path::PathBuf,
    bytes: Option<std::ops::Range<u64>>,
    entries: Option<u64>,
) {
    let quarantined = Quarantined {
        path: file.clone(),
        link: false,
    };
    if !context.quarantine.contains(&quarantined) {
        context.quarantine.push(quarantined);
    }
    context.report.lost.push(DataLoss {
        file,
        bytes: bytes.into_iter().collect(),
        entries,
        ..DataLoss::default()
    });
}

/// Collects salvaged changes in memtables and flushes them.
struct Replay<'r, 'b> {
    context: &'r mut RepairContext<'b>,
    state: &'r mut State,
    direct: DirectReader<'r>,
    memtables: BTreeMap<KeyspaceNumber, Arc<Memtable>>,
    /// Keyspaces that could not be recreated. Their changes are skipped.
    skipped: BTreeSet<KeyspaceNumber>,
}

impl Replay<'_, '_> {
    fn insert(&mut self, entry: BatchEntry<'_>, seq: SeqNo) -> Result<()> {
        self.context.last_seq = self.context.last_seq.max(seq);
        if !self.knows(entry.keyspace) || seq <= self.state.keyspaces[&entry.keyspace].flushed {
            return Ok(());
        }
        let (kind, value) = match self.direct.value(entry) {
            Ok(value) => {
                self.context.report.log_entries_saved += 1;
                (entry.kind.inline(), value)
            }
            // A file that exists but cannot be opened may be intact.
            Err(
                error @ Error::Io {
                    operation: "open", ..
                },
            ) => return Err(error),
            Err(error) => {
                self.lose_value(entry, corruption_of(error)?);
                (Kind::Delete, Vec::new().into())
            }
        };
        let memtable = self
            .memtables
            .entry(entry.keyspace)
            .or_insert_with(Memtable::new);
        let key = InternalKey::new(entry.key, seq, kind);
        memtable.insert_for(key, &value, || Readers::At(&[]));
        if memtable.filled() >= self.context.options.memtable_len() {
            self.flush(entry.keyspace)?;
        }
        Ok(())
    }

    /// Reports a damaged direct value, and quarantines its file unless a table points into it.
    fn lose_value(&mut self, entry: BatchEntry<'_>, damage: Corruption) {
        let (path, key) = (damage.file.clone(), Some(entry.key.to_vec()));
        self.context.problem(damage);
        self.context.report.lost.push(DataLoss {
            file: path.clone(),
            keyspace: Some(self.state.keyspaces[&entry.keyspace].name.clone()),
            keys: vec![KeyRange {
                start: key.clone(),
                end: key,
            }],
            entries: Some(1),
            ..DataLoss::default()
        });
        let is_unused = |file| !self.state.data_files().contains_key(&file);
        let quarantined = Quarantined { path, link: true };
        if !self.context.quarantine.contains(&quarantined)
            && DataFile::of(&quarantined.path).is_some_and(is_unused)
        {
            self.context.quarantine.push(quarantined);
        }
    }

    /// Whether the keyspace exists. Creates it if the manifest never had it.
    fn knows(&mut self, id: KeyspaceNumber) -> bool {
        if self.state.keyspaces.contains_key(&id) {
            return true;
        }
        if id < self.state.next_keyspace || self.skipped.contains(&id) {
            return false;
        }
        let create = Edit::CreateKeyspace {
            id,
            name: format!("recovered-{}", id.0),
            options: KeyspaceOptions::default(),
        };
        let made = self.state.apply(&create).is_ok();
        if !made {
            self.skipped.insert(id);
        }
        made
    }

    fn flush_all(&mut self) -> Result<()> {
        let waiting: Vec<_> = self.memtables.keys().copied().collect();
        waiting.into_iter().try_for_each(|id| self.flush(id))
    }

    /// Flushes a memtable. Its changes are newer than all tables of its keyspace.
    fn flush(&mut self, id: KeyspaceNumber) -> Result<()> {
        let memtable = self.memtables.remove(&id).expect("it was filled");
        let upto = memtable.last_seq().expect("it was filled");
        let keyspace = &self.state.keyspaces[&id];
        let owner = TableOwner {
            id,
            name: keyspace.name.as_str().into(),
        };
        let context = &self.context;
        let flush = Flush {
            memtables: &[memtable],
            snapshots: super::tables::keep_newest().snapshots,
            expiry_filter: None,
            now: 0,

            tables: TableFiles::new(
                Arc::clone(&context.disk),
                context.options.path.clone(),
                TableOptions::new(owner, &keyspace.options, false),
                context.now,
                || context.numbers.issue(),
            ),
            rate: &RateLimiter::new(None, Arc::clone(&context.options.clock), |_| {}),
            cancelled: &NEVER,
        };
        let made = flush.run()?.expect("it is never cancelled").tables;
        let added = made.into_iter().map(|meta| Edit::AddTable {
            keyspace: id,
            level: 0,
            meta: Arc::new(meta),
        });
        let flushed = Edit::Flushed { keyspace: id, upto };
        for edit in added.chain([flushed]) {
            self.state.apply(&edit).expect("a new table");
        }
        Ok(())
    }
}

static NEVER: AtomicBool = AtomicBool::new(false);
