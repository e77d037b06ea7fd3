//! Frees the space of large removed files in steps, on a thread that exists only while it has work.
//!
//! With the mount option `discard`, freeing one table at once can hold up all syncs for 50 ms or more.
//! A file therefore loses its name at once, but stays open and is truncated from its end.
//!
//! # Invariant
//! - `removal-1`: a file is truncated only if it has no other name or handle.

use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use std::{io, thread};

use super::RealDisk;
use crate::disk::Disk;
use crate::platform;

const STEP_LEN: u64 = 2 << 20;
/// A file system with a journal discards blocks later, so the duration of a step understates its cost.
const PAUSE_MIN: Duration = Duration::from_millis(2);
/// Beyond this number of waiting files, a file is freed at once.
const FILES_MAX: u64 = 1024;
/// A process with a lower limit on open files has no descriptors to spare.
const FILE_LIMIT_MIN: u64 = 1024;
/// The limit on open files must be this many times the number of waiting files.
const FILE_LIMIT_FACTOR: u64 = 32;
/// A file waits only on a disk whose free space is this many times its size.
const FREE_SPACE_FACTOR: u64 = 128;
/// The free space must also be this many times the size of all waiting files.
const QUEUE_SPACE_FACTOR: u64 = 4;

/// The waiting files, or `None` if the thread is not running.
static QUEUE: Mutex<Option<VecDeque<Removed>>> = Mutex::new(None);

/// A file whose remaining space is freed when this value is dropped.
struct Removed {
    file: File,
    len: u64,
}

/// The resources that waiting files take from other uses.
#[derive(Clone, Copy)]
struct Room {
    free_space: u64,
    file_limit: u64,
}

pub(super) fn remove(path: &Path) -> io::Result<()> {
    let held = Removed::open(path);
    fs::remove_file(path)?;
    let Some((held, room)) = held else {
        return Ok(());
    };
    let mut queue = queue();
    if queue.is_none()
        && thread::Builder::new()
            .name("ringwood-free".into())
            .spawn(free_all)
            .is_ok()
    {
        *queue = Some(VecDeque::new());
    }
    if let Some(files) = &mut *queue
        && room.holds(files.iter().chain([&held]).map(|one| one.len))
    {
        files.push_back(held);
    }
    Ok(())
}

fn free_all() {
    loop {
        let mut queue = queue();
        let Some(next) = queue.as_mut().and_then(VecDeque::pop_front) else {
            *queue = None;
            return;
        };
        drop(queue);
        // After an error, closing the file frees the rest.
        let _ = next.shrink();
    }
}

fn queue() -> MutexGuard<'static, Option<VecDeque<Removed>>> {
    QUEUE.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Room {
    /// Returns whether files of these sizes may wait together.
    fn holds(self, lens: impl Iterator<Item = u64>) -> bool {
        let (count, total) = lens.fold((0, 0), |(count, total), len| (count + 1, total + len));
        count <= FILES_MAX.min(self.file_limit / FILE_LIMIT_FACTOR)
            && total <= self.free_space / QUEUE_SPACE_FACTOR
    }
}

impl Removed {
    /// Opens a file before its removal, unless it is small or its space may be needed soon.
    fn open(path: &Path) -> Option<(Self, Room)> {
        let len = Some(fs::symlink_metadata(path).ok()?.len()).filter(|&len| len > STEP_LEN)?;
        let room = Room {
            free_space: RealDisk.available_space(path).ok()?,
            file_limit: RealDisk.open_files_max().unwrap_or(u64::MAX),
        };
        if room.free_space / FREE_SPACE_FACTOR < len || room.file_limit < FILE_LIMIT_MIN {
            return None;
        }
        let file = OpenOptions::new().write(true).open(path).ok()?;
        Some((Self { file, len }, room))
    }

    /// Truncates the file to one step. Other I/O has the disk for at least half of that time.
    fn shrink(&self) -> io::Result<()> {
        // INVARIANT removal-1
        if !platform::is_last_handle(&self.file) {
            return Ok(());
        }

        for steps in (1..self.len.div_ceil(STEP_LEN)).rev() {
            let began = Instant::now();
            self.file.set_len(steps * STEP_LEN)?;
            thread::sleep(began.elapsed().max(PAUSE_MIN));
        }
        Ok(())
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    /// Returns the number of steps that remain of a file of three, while the result of `keep` exists.
    fn remaining_steps<T>(keep: impl FnOnce(&Path) -> T) -> u64 {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("table");
        let removed = Removed {
            file: File::create(&path).unwrap(),
            len: 3 * STEP_LEN,
        };
        removed.file.set_len(removed.len).unwrap();
        let _kept = keep(&path);
        fs::remove_file(&path).unwrap();
        removed.shrink().unwrap();
        removed.file.metadata().unwrap().len() / STEP_LEN
    }

    #[test]
    fn removal_1_file_with_another_name_or_handle_stays_whole() {
        assert_eq!(remaining_steps(|_| ()), 1);
        assert_eq!(remaining_steps(|path| File::open(path).unwrap()), 3);
        assert_eq!(
            remaining_steps(|path| fs::hard_link(path, path.with_extension("copy")).unwrap()),
            3
        );
    }

    #[test]
    fn waiting_files_leave_most_descriptors_and_space_free() {
        for (free_space, file_limit, count) in [
            (1 << 40, 1024, 32),
            (1 << 40, u64::MAX, 1024),
            (4000, u64::MAX, 100),
        ] {
            let holds = |count| {
                Room {
                    free_space,
                    file_limit,
                }
                .holds(std::iter::repeat_n(10, count))
            };
            assert!(holds(count) && !holds(count + 1));
        }
    }

    #[test]
    fn names_go_at_once_and_the_thread_ends_after_the_last_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("table");
        for _ in 0..2 * FILES_MAX {
            File::create_new(&path)
                .unwrap()
                .set_len(2 * STEP_LEN)
                .unwrap();
            remove(&path).unwrap();
            assert!(
                queue()
                    .as_ref()
                    .is_none_or(|files| files.len() as u64 <= FILES_MAX)
            );
        }
        assert_eq!(remove(&path).unwrap_err().kind(), io::ErrorKind::NotFound);
        while queue().is_some() {
            thread::sleep(PAUSE_MIN);
        }
    }
}
