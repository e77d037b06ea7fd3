//! How a store is opened: what the manifest lists, then what the log adds.
//!
//! The log is replayed into memtables, not into tables: a store is ready as soon as it is read. One
//! edit then closes the book on the old log ([`Edit::SealLogs`]) and opens the next segment, so that
//! what a crash tore off can never be read as if it belonged to what is written from now on. Where the
//! disk has no room for either, the store is opened without a log: see [`Opening::begin_log`].
//!
//! # Invariants
//! - recovery-1: until that edit is durable the store says what it said, so a crash while opening changes
//!   nothing either. Frames may be written anew (`wal-6`) or mended (`wal-7`), also where it is then refused.
//! - recovery-2: sequence numbers of writes that were torn off are not issued again.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ringwood_env::{Clock, Disk, DiskLock, LatchedDisk, OpenMode, UnixMillis};

use crate::batch::{BatchReader, StoreTag};
use crate::cache::BlockCache;
use crate::error::{Corruption, CorruptionKind, Error, Result};
use crate::files::{self, DataFile, FileKind, FileNumber};
use crate::key::SeqNo;
use crate::manifest::{
    Edit, LogPart, Manifest, ObsoleteFiles, State, Table, ValueLog, ValueLogs, Version,
};
use crate::memory::budget::MemoryBudget;
use crate::options::Options;
use crate::range_tombstone::Readers;
use crate::space::Share;
use crate::space::reserve::Reserve;
use crate::sstable::ValueLogMeta;
use crate::statistics::Counters;
use crate::store::jobs::Jobs;
use crate::store::keyspaces::{Keyspaces, OpenKeyspace};
use crate::store::view::LoggedMemtable;
use crate::store::{Contents, Limits, Log, Store, apply};
use crate::tables::TableCache;
use crate::time::clock::ForwardClock;
use crate::time::expiry::Expiry;
use crate::wal::format::LogPosition;
use crate::wal::{
    LiveSegment, LogWriter, Recovered, Segment, SegmentPool, TornTail, holds_frames,
    payload_len_max, read_log, recover, recover_side_by_side,
};
use crate::write::commit::CommitQueue;

/// What opening a store found.
#[derive(Clone, Debug, Default)]
pub struct OpenReport {
    /// Whether the store was made.
    pub created: bool,
    /// Whether it was closed in order the last time.
    pub clean: bool,
    /// Changes replayed from the log.
    pub replayed: u64,
    /// The end of the log that a crash tore off, if one did: writes nobody was told of.
    pub torn_tail: Option<TornLog>,
    /// Damage passed by without loss: of what stands twice, or of one byte of the log that can be told.
    pub healed: Vec<Corruption>,
    /// The latest time that the store knew of, in milliseconds since the Unix epoch; 0: none. Its clock does
    /// not start before.
    pub known_time: UnixMillis,
    /// How long nothing was written, by the machine's clock, where that is longer than is likely; else 0. The clock may be
    /// wrong, and is believed.
    pub silence: Duration,
    /// The last change that is on the disk: no synced write that succeeded was later, unless it was on another disk of
    /// which this is an older copy.
    pub last_change: SeqNo,
    /// A number that no copy of the store's directory has, if it was copied file by file; `None` where nobody can tell.
    pub place: Option<u64>,
    /// Whether the store that ran here last had come further: its files were replaced by older ones.
    pub is_set_back: bool,
}

/// Where the time of a store starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TimeSource {
    /// With the latest time it knows of, or the machine's clock where that is later.
    Store,
    /// With the machine's clock, as what the store knows may be wrong.
    Machine,
}

/// Where a crash tore the log off.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TornLog {
    /// The segment.
    pub file: std::path::PathBuf,
    /// Where the last whole record ends.
    pub offset: u64,
    /// Bytes behind it that were left out.
    pub skipped_bytes: u64,
}

impl From<TornTail> for TornLog {
    fn from(torn: TornTail) -> Self {
        Self {
            file: torn.file,
            offset: torn.offset,
            skipped_bytes: torn.skipped_bytes,
        }
    }
}

/// Numbers left out when the log was torn off: more than one log can hold.
pub(crate) const SEQ_GAP: u64 = 1 << 32;

/// Opens the store that `options` describe. The lock is held until it is dropped.
pub(crate) fn open(
    options: Options,
    has_log_thread: bool,
    time: TimeSource,
) -> Result<(Arc<Store>, Box<dyn DiskLock>, OpenReport)> {
    options.validate()?;
    let disk = Arc::new(LatchedDisk::new(Arc::clone(&options.disk)));
    let lock = enter_directory(&*disk, &options)?;
    let share = Share::of(&disk, &options.path);
    let (mut manifest, created) = open_manifest(&disk, &options)?;
    let state = manifest.state().clone();
    refuse_older_manifest(&*disk, &options, &state)?;
    let clock = Arc::new(ForwardClock::new(
        Arc::clone(&options.clock),
        0,
        options.clock_leap_max,
    ));
    let cache = BlockCache::capped(
        options.memory_budget,
        options.cache_len_max.unwrap_or(usize::MAX),
    );
    let budget = MemoryBudget::new(options.memory_budget, Arc::clone(&cache) as _);
    let obsolete = Arc::new(ObsoleteFiles::default());
    let keyspaces = open_keyspaces(&options, &share, &state, &budget, &obsolete)?;

    let mut report = OpenReport {
        created,
        healed: manifest.damage().to_vec(),
        known_time: state.clock_high,
        last_change: state.last_seq,
        place: lock.identity(),
        ..Default::default()
    };
    let mut segments = SegmentPool::new(
        Arc::clone(&disk) as Arc<dyn Disk>,
        Arc::clone(&options.random),
        &options.path,
        share.segment_len_max(&options),
        SEGMENTS_KEPT,
    );
    let recovered = replay_log(
        &*disk,
        &options,
        &share,
        &state,
        &keyspaces,
        &budget,
        &mut segments,
        &mut report,
    )?;
    let after_log = recovered.next_seq.unwrap_or(SeqNo::new(1));
    report.last_change = report.last_change.max(SeqNo::new(after_log.get() - 1));
    report.is_set_back = lock
        .noted()
        .is_some_and(|noted| noted > report.last_change.get());
    let next_seq = next_seq(&options, report.last_change, &recovered);
    if time == TimeSource::Store {
        clock.raise(report.known_time);
        warn_of_time(&options, report.known_time);
    }
    // Where the machine's clock is likely to be wrong, what it says is not noted before something rests on it:
    // there is time to set it right.
    let wall = options.clock.wall();
    if is_long_silence(wall, report.known_time) {
        report.silence = Duration::from_millis(wall - report.known_time);
    }
    let time_is_doubtful = !report.silence.is_zero();
    let expired_until = if time_is_doubtful {
        report.known_time
    } else {
        expired_until(&keyspaces, report.known_time, clock.wall())
    };

    if !options.read_only {
        remove_leftovers(&*disk, &options, &manifest, &mut segments)?;
    }
    let number = manifest.numbers().issue();
    let mut edits = Vec::new();
    if let Some(end) = recovered.end {
        edits.push(Edit::SealLogs {
            last: end.log,
            end: end.offset,
            next: number,
        });
    }
    edits.extend([
        Edit::LastSeq(SeqNo::new(next_seq.get() - 1)),
        Edit::ClockHigh(expired_until),
    ]);
    // Most logs are in tables: a store that is opened often must not grow by it.
    let needed = first_needed_log(&keyspaces).unwrap_or(number);
    let releasing = state.releasing_logs(needed, options.log_len_kept, |log| segments.end_of(log));
    let opening = Opening {
        number,
        edits,
        releasing,
    };
    let reserve = Reserve::open(Arc::clone(&options.disk), &options.path);
    let segment = match options.read_only {
        true => None,
        false => opening.begin_log(&disk, &options, &reserve, &mut manifest, &mut segments)?,
    };
    if segment.is_some() {
        segments.begun(None, clock.monotonic());
        reserve.fill_holes();
    }

    let tables = TableCache::new(
        Arc::clone(&disk) as Arc<dyn Disk>,
        &options.path,
        Arc::clone(&cache),
        &budget,
        open_tables_max(&options),
    );
    let spare = Arc::downgrade(&tables);
    disk.on_too_many_files(move || spare.upgrade().is_some_and(|tables| tables.close_some()));
    let writer = match segment {
        Some(segment) => LogWriter::new(segment, recovered.end, next_seq),
        None => LogWriter::without_segment(number, recovered.end, next_seq),
    };
    let manifest = Arc::new(Mutex::new(manifest));
    let store = Arc::new(Store {
        tag: StoreTag::unused(),
        tables,
        commit: CommitQueue::new(
            next_seq,
            has_log_thread,
            payload_len_max(options.log_segment_len),
            Arc::clone(&budget),
        )
        .recovered(report.last_change),
        log: Log::new(writer, segments),
        expiry: Expiry::new(Arc::clone(&clock), Arc::clone(&manifest), time_is_doubtful),
        contents: Contents::new(manifest, keyspaces, obsolete),
        limits: Limits::new(&options, budget, share, reserve),
        snapshots: Arc::default(),
        jobs: Jobs::new(options.threads > 0),
        counters: Counters::default(),
        checkpointing: Mutex::default(),
        options,
        disk,
        clock,
    });
    if store.options.read_only {
        return Ok((store, lock, report));
    }
    store.free_logs(store.manifest(), state.all_logs());
    store.measure_reserve();
    store.look_for_space();
    store.flush_replayed();
    store.update_pressure();
    Ok((store, lock, report))
}

/// How the log goes on once it has been read.
struct Opening {
    /// Of its next segment.
    number: FileNumber,
    /// What recovery found.
    edits: Vec<Edit>,
    /// Gives up the logs that nothing needs, once there is a new one.
    releasing: Vec<Edit>,
}

impl Opening {
    /// Makes and lists the log's next segment, at the cost of the reserve if need be. `None`: the disk has no
    /// room for that. What is to be noted is noted then with whatever comes next, and the log begins with the
    /// first write that finds room.
    fn begin_log(
        self,
        disk: &LatchedDisk,
        options: &Options,
        reserve: &Reserve,
        manifest: &mut Manifest,
        segments: &mut SegmentPool,
    ) -> Result<Option<Segment>> {
        loop {
            let error = match self.begin_segment(manifest, segments) {
                Ok(segment) => return Ok(Some(segment)),
                Err(error) => error,
            };
            if !error.is_disk_full() || manifest.has_failed() || disk.failure().is_some() {
                return Err(error);
            }
            discard_unlisted(disk, &files::log_path(&options.path, self.number));
            if !reserve.give_up_half() {
                tracing::warn!(
                    %error,
                    "the disk has no room to begin a log: there are only reads until it has"
                );
                manifest.owe(self.edits);
                return Ok(None);
            }
        }
    }

    fn begin_segment(
        &self,
        manifest: &mut Manifest,
        segments: &mut SegmentPool,
    ) -> Result<Segment> {
        let number = self.number;
        let made = segments.begin(number, 0).run();
        segments.gave_up(); // that one is used at once: the spare is still to be made
        let segment = made?;
        let edits = [&self.edits[..], &[Edit::AddLog { number }], &self.releasing].concat();
        manifest.append(&edits)?;
        segments.note(number, segment.len());
        Ok(segment)
    }
}

/// Removes what there is of a segment that was not listed: it takes room that others need.
fn discard_unlisted(disk: &LatchedDisk, log: &Path) {
    for path in [log, &log.with_extension("log.tmp")] {
        if let Err(error) = disk.remove_file(path)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(path = %path.display(), %error, "a file could not be removed");
        }
    }
}

/// So long a time without a write is more likely a wrong clock than a machine that was off.
const SILENCE_MAX: Duration = Duration::from_hours(30 * 24);

/// Whether the machine's clock says that nothing was written for longer than is likely.
fn is_long_silence(wall: UnixMillis, known: UnixMillis) -> bool {
    known > 0 && u128::from(wall.saturating_sub(known)) > SILENCE_MAX.as_millis()
}

/// The time to note when the store is opened: where something has expired since it was closed, readers find that
/// noted.
fn expired_until(keyspaces: &Keyspaces, known: UnixMillis, now: UnixMillis) -> UnixMillis {
    if now > known && keyspaces.expire_within(known, now) {
        now
    } else {
        known
    }
}

/// Says where the machine's clock is far from what the store knows of time. It is believed all the same:
/// nothing here can tell which of them is wrong.
fn warn_of_time(options: &Options, known: UnixMillis) {
    let wall = options.clock.wall();
    let days = |ms: u64| ms / 86_400_000;
    if is_long_silence(wall, known) {
        tracing::warn!(
            days = days(wall - known),
            "the machine's clock says that the store was not written to for a long time. It is believed, \
             and what it says is past expires; if it is wrong, stop now and set it right"
        );
    }
    if u128::from(known.saturating_sub(wall)) > options.clock_leap_max.as_millis() {
        tracing::warn!(
            behind_ms = known - wall,
            "the machine's clock is behind the store's time, which stands still until then. If the \
             machine's clock is right, it was ahead before: stop, and take the store's time back with \
             `ringwood reset-clock`"
        );
    }
}

/// Tables that may be open at once: what is asked for, but half of the files that the process may have.
fn open_tables_max(options: &Options) -> usize {
    let wanted = options.open_tables_max;
    let allowed = options.disk.open_files_max().map_or(wanted, |files| {
        usize::try_from(files / 2).unwrap_or(usize::MAX).max(1)
    });
    if allowed < wanted {
        tracing::info!(
            wanted,
            allowed,
            "fewer tables are kept open than asked for: the system allows few open files"
        );
    }
    wanted.min(allowed)
}

/// The oldest log that replayed memtables need.
fn first_needed_log(keyspaces: &Keyspaces) -> Option<FileNumber> {
    let keyspaces = keyspaces.all();
    let views = keyspaces.values().map(|keyspace| keyspace.view_owned());
    views
        .filter_map(|view| {
            view.memtables()
                .filter_map(|memtable| memtable.first_log())
                .min()
        })
        .min()
}

/// Obsolete log segments kept for another use.
const SEGMENTS_KEPT: usize = 4;

fn enter_directory(disk: &dyn Disk, options: &Options) -> Result<Box<dyn DiskLock>> {
    if options.read_only {
        return lock_to_read(disk, options);
    }
    if !options.create {
        return lock_store(disk, options);
    }
    let path = &options.path;
    match disk.read_dir(path) {
        Ok(_) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => create_directory(disk, path)?,
        Err(error) => return Err(Error::io("list", path, error)),
    }
    lock_directory(disk, options, Disk::lock)
}

/// Locks the directory, where there is a store or what is left of one. Anywhere else it would leave
/// a lock file among what is somebody else's.
pub(crate) fn lock_store(disk: &dyn Disk, options: &Options) -> Result<Box<dyn DiskLock>> {
    if options.read_only {
        return Err(Error::ReadOnly);
    }
    find_store(disk, options)?;
    lock_directory(disk, options, Disk::lock)
}

/// The same against writers only. A copy without a lock file, where none can be made, is read without.
pub(crate) fn lock_to_read(disk: &dyn Disk, options: &Options) -> Result<Box<dyn DiskLock>> {
    #[derive(Debug)]
    struct Unlocked;
    impl DiskLock for Unlocked {}

    find_store(disk, options)?;
    let is_missing = || disk.file_len(&options.file(files::LOCK)).is_err();
    match lock_directory(disk, options, Disk::lock_shared) {
        Err(Error::Io { source, .. })
            if source.kind() == io::ErrorKind::ReadOnlyFilesystem
                || source.kind() == io::ErrorKind::PermissionDenied && is_missing() =>
        {
            Ok(Box::new(Unlocked))
        }
        locked => locked,
    }
}

fn find_store(disk: &dyn Disk, options: &Options) -> Result<()> {
    let path = &options.path;
    let names = disk.read_dir(path).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => Error::NotFound { path: path.clone() },
        _ => Error::io("list", path, error),
    })?;
    let is_ours = |name: &str| FileKind::parse(name).is_some_and(|kind| kind != FileKind::Lock);
    if !names.iter().any(|entry| is_ours(&entry.name)) {
        return Err(Error::NotFound { path: path.clone() });
    }
    Ok(())
}

/// Locks the directory of a store for this process.
fn lock_directory(
    disk: &dyn Disk,
    options: &Options,
    lock: impl Fn(&(dyn Disk + 'static), &Path) -> io::Result<Box<dyn DiskLock>>,
) -> Result<Box<dyn DiskLock>> {
    let lock_path = options.file(files::LOCK);
    lock(disk, &lock_path).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => Error::Locked {
            path: lock_path.clone(),
        },
        _ => Error::io("lock", &lock_path, error),
    })
}

/// Makes a directory and those above it, with names that outlive a crash.
pub(crate) fn create_directory(disk: &dyn Disk, path: &Path) -> Result<()> {
    // ORDER: a name is durable before anything is put below it; so what a run that was stopped here
    // left unsure is empty.
    let is_unsure = |path: &Path| match disk.read_dir(path) {
        Ok(entries) => Ok(entries.is_empty()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        // Somebody else's, with something in it.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(false),
        Err(error) => Err(Error::io("list", path, error)),
    };
    let mut unsure = Vec::new();
    for path in path.ancestors().filter(|path| !path.as_os_str().is_empty()) {
        if !is_unsure(path)? {
            break;
        }
        unsure.push(path);
    }
    unsure.into_iter().rev().try_for_each(|path| {
        disk.create_dir_all(path)
            .map_err(|error| Error::io("create", path, error))?;
        sync_name(disk, path)
    })
}

/// Makes the name of a file or directory durable.
pub(crate) fn sync_name(disk: &dyn Disk, path: &Path) -> Result<()> {
    let parent = match path.parent() {
        None => return Ok(()), // the root
        Some(parent) if parent.as_os_str().is_empty() => Path::new("."),
        Some(parent) => parent,
    };
    disk.sync_dir(parent)
        .map_err(|error| Error::io("sync", parent, error))
}

/// Fails where a log was written that the manifest does not know of, though every log is listed
/// before it is written: then the manifest is an older copy, or lost its end.
pub(crate) fn refuse_older_manifest(
    disk: &dyn Disk,
    options: &Options,
    state: &State,
) -> Result<()> {
    if let Some(number) = unlisted_logs(disk, options, state)?.first() {
        let path = files::log_path(&options.path, *number);
        tracing::error!(log = %path.display(), "the manifest does not know of a log that was written");
        let current = options.file(files::CURRENT);
        return Err(Corruption::new(&current, 0, CorruptionKind::MissingRecord).into());
    }
    Ok(())
}

/// Logs that were written, that are not obsolete, and that `state` does not list.
pub(crate) fn unlisted_logs(
    disk: &dyn Disk,
    options: &Options,
    state: &State,
) -> Result<Vec<FileNumber>> {
    let names = disk
        .read_dir(&options.path)
        .map_err(|error| Error::io("list", &options.path, error))?;
    let mut unlisted = Vec::new();
    for entry in names {
        if let Some(FileKind::Log(number)) = FileKind::parse(&entry.name)
            && number >= state.min_log
            && !state.logs.contains(&number)
            && holds_frames(disk, &segment(options, number, None))?
        {
            unlisted.push(number);
        }
    }
    unlisted.sort_unstable();
    Ok(unlisted)
}

fn open_manifest(disk: &Arc<LatchedDisk>, options: &Options) -> Result<(Manifest, bool)> {
    let disk = Arc::clone(disk) as Arc<dyn Disk>;
    if options.read_only {
        return Ok((
            Manifest::open_as(disk, &options.path, OpenMode::Read)?,
            false,
        ));
    }
    match Manifest::open(Arc::clone(&disk), &options.path) {
        Err(Error::NotFound { .. }) if options.create => {
            let random = &options.random;
            let identity = u128::from(random.next_u64()) << 64 | u128::from(random.next_u64());
            // A run that was stopped here may have made the directory and not got further.
            sync_name(&*disk, &options.path)?;
            Ok((Manifest::create(disk, &options.path, identity)?, true))
        }
        manifest => Ok((manifest?, false)),
    }
}

fn open_keyspaces(
    options: &Options,
    share: &Share,
    state: &State,
    budget: &Arc<MemoryBudget>,
    obsolete: &Arc<ObsoleteFiles>,
) -> Result<Keyspaces> {
    let keyspaces = Keyspaces::default();
    for (id, keyspace) in &state.keyspaces {
        let tables = keyspace.tables.values().map(|(level, meta)| {
            (
                usize::from(*level),
                Table::new(Arc::clone(meta), Arc::clone(obsolete)),
            )
        });
        let tables: Vec<_> = tables.collect();
        let value_logs = open_value_logs(options, &tables, obsolete)?;
        // Levels that overlap cannot be told from damage.
        let version = Version::load(tables).map_err(|_| {
            Corruption::new(&options.file(files::CURRENT), 0, CorruptionKind::Order)
        })?;
        let mut keyspace_options = keyspace.options.clone();
        keyspace_options.table_len = share.table_len(keyspace_options.table_len);
        keyspace_options.expiry_filter = options.expiry_filters.get(&keyspace.name).cloned();
        keyspaces.add(&OpenKeyspace::new(
            *id,
            keyspace.name.clone(),
            keyspace_options,
            keyspace.flushed,
            LoggedMemtable::new(budget),
            Arc::new(version.pointing_into(value_logs)),
        ));
    }
    Ok(keyspaces)
}

/// The value logs that `tables` point into. One that is missing is damage of its keys, not of the store.
fn open_value_logs(
    options: &Options,
    tables: &[(usize, Arc<Table>)],
    obsolete: &Arc<ObsoleteFiles>,
) -> Result<ValueLogs> {
    let numbers: BTreeSet<_> = tables
        .iter()
        .flat_map(|(_, table)| table.references.logs())
        .collect();
    let mut logs = Vec::new();
    for number in numbers {
        let path = files::value_log_path(&options.path, number);
        let len = match options.disk.file_len(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
            len => len.map_err(|error| Error::io("look at", &path, error))?,
        };
        logs.push(ValueLog::new(
            Arc::new(ValueLogMeta { number, len }),
            Arc::clone(obsolete),
        ));
    }
    Ok(ValueLogs::default().with(logs, tables, &[]).0)
}

#[allow(clippy::too_many_arguments)] // parts of a store that is none yet
fn replay_log(
    disk: &dyn Disk,
    options: &Options,
    share: &Share,
    state: &State,
    keyspaces: &Keyspaces,
    budget: &Arc<MemoryBudget>,
    segments: &mut SegmentPool,
    report: &mut OpenReport,
) -> Result<Recovered> {
    let live = live_segments(options, state);
    let read = match (options.read_only, options.threads) {
        (true, _) => read_log,
        (false, 0) => recover,
        (false, _) => recover_side_by_side,
    };
    let recovered = read(disk, &live, &mut |frame| {
        let batches = BatchReader::new(frame.payload);
        refuse_unknown_keyspace(options, state, batches.clone())?;
        let nobody = || Readers::At(&[]);
        let position = frame.position;
        apply(keyspaces, batches, frame.first_seq, position.log, &nobody).map_err(|_| {
            Corruption::new(frame.file, frame.position.offset, CorruptionKind::Encoding)
        })?;
        segments.note_end(frame.end());
        report.replayed += u64::from(frame.count);
        report.known_time = report.known_time.max(frame.time_ms);
        seal_full_memtables(keyspaces, share.memtable_len(options), budget);
        Ok(())
    })?;
    // Marks have a time too, and no changes to replay.
    report.known_time = report.known_time.max(recovered.last_time_ms);
    // Every open lists a log, and only a close in order gives up the last one.
    report.clean = recovered.clean_close || state.logs.is_empty();
    report.healed.extend(recovered.mended.iter().cloned());
    report.torn_tail = recovered.torn.clone().map(TornLog::from);
    if let Some(torn) = &report.torn_tail {
        tracing::warn!(?torn, "a crash tore off the end of the log");
    }
    Ok(recovered)
}

/// Fails where the log speaks of a keyspace that the manifest never had: it lost its end.
pub(crate) fn refuse_unknown_keyspace(
    options: &Options,
    state: &State,
    batches: BatchReader<'_>,
) -> Result<()> {
    let mut known = batches.flatten();
    if known.all(|entry| entry.keyspace < state.next_keyspace) {
        return Ok(());
    }
    let current = options.file(files::CURRENT);
    Err(Corruption::new(&current, 0, CorruptionKind::MissingRecord).into())
}

pub(crate) fn segment(options: &Options, number: FileNumber, end: Option<u64>) -> LiveSegment {
    LiveSegment {
        number,
        path: files::log_path(&options.path, number),
        end,
    }
}

/// The log segments that count, in order.
pub(crate) fn live_segments(options: &Options, state: &State) -> Vec<LiveSegment> {
    let part = |number: &FileNumber| match state.log_part(*number) {
        LogPart::Whole => Some(segment(options, *number, None)),
        LogPart::Until(end) => Some(segment(options, *number, Some(end))),
        LogPart::Nothing => None,
    };
    state.logs.iter().filter_map(part).collect()
}

/// The same of an open store, whose log has come to `written`.
pub(crate) fn written_segments(
    options: &Options,
    state: &State,
    written: LogPosition,
) -> Vec<LiveSegment> {
    let mut live = live_segments(options, state);
    live.retain(|segment| segment.number <= written.log);
    for segment in live.iter_mut().filter(|one| one.number == written.log) {
        segment.end = Some(written.offset);
    }
    live
}

/// A log longer than a memtable becomes several, to be written out as soon as the store is open.
fn seal_full_memtables(keyspaces: &Keyspaces, memtable_len: usize, budget: &Arc<MemoryBudget>) {
    for keyspace in keyspaces.filled_to(memtable_len) {
        keyspace.seal(&LoggedMemtable::new(budget));
    }
}

/// INVARIANT recovery-2. Who only reads does not leap: nothing would note it, and a power cut may still shorten the log.
/// Then a writer would issue the number of its snapshots for another change.
fn next_seq(options: &Options, last: SeqNo, recovered: &Recovered) -> SeqNo {
    let next = last.plus(1);
    let anything_lost = recovered.end.is_some() && !recovered.clean_close;
    if anything_lost && !options.read_only {
        next.plus(SEQ_GAP)
    } else {
        next
    }
}

/// Removes what a crash left unfinished, and offers old log segments for another use.
fn remove_leftovers(
    disk: &dyn Disk,
    options: &Options,
    manifest: &Manifest,
    segments: &mut SegmentPool,
) -> Result<()> {
    let state = manifest.state();
    let named = state.data_files();
    let names = disk.read_dir(&options.path);
    for entry in names.map_err(|error| Error::io("list", &options.path, error))? {
        let leftover = match FileKind::parse(&entry.name) {
            Some(FileKind::Temporary) => true,
            Some(FileKind::Table(number)) => !named.contains_key(&DataFile::Table(number)),
            Some(FileKind::ValueLog(number)) => !named.contains_key(&DataFile::ValueLog(number)),
            Some(FileKind::Log(number)) if state.logs.contains(&number) => {
                segments.note(number, entry.len);
                false
            }
            Some(FileKind::Log(number)) if state.kept_logs.contains_key(&number) => false,
            Some(FileKind::Log(number)) => !segments.retire(number, entry.len),
            // The manifest removes those before it.
            Some(FileKind::Manifest(_) | FileKind::Lock | FileKind::Current) => false,
            Some(FileKind::Reserve) | None => false,
        };
        if leftover {
            let path = options.file(&entry.name);
            disk.remove_file(&path)
                .map_err(|error| Error::io("remove", &path, error))?;
        }
    }
    Ok(())
}
