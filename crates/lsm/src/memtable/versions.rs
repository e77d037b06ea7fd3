//! The versions of one user key in a memtable: a linked list from the newest to the oldest.
//!
//! A new version normally goes to the front, which needs no search. A hot key can have a million
//! versions, and a snapshot may need the oldest. Each version therefore also has a jump pointer,
//! which makes searches logarithmic. See Myers, "An applicative random-access stack" (1983).
//!
//! # Invariants
//! - versions-1: a version is initialised before a link to it is stored with release ordering. Only
//!   its `older` link is written afterwards.
//! - versions-2: trailers descend along both kinds of pointer.
//! - versions-3: all versions and values of a list live as long as the list.
#![allow(unsafe_code)]

use std::ptr::{self, NonNull};

use super::arena::{ALIGN, Arena};
use crate::util::sync::atomic::{AtomicPtr, Ordering};

/// Values up to this size are stored directly after their version.
const SHORT_VALUE_LEN: usize = 64;

/// A list with a single writer and lock-free readers.
#[derive(Default)]
pub(super) struct Versions {
    newest: AtomicPtr<Version>,
}

/// One change to a key.
pub(super) struct Version {
    trailer: u64,
    value: NonNull<u8>,
    value_len: u32,
    /// `jump` leads 2^rank - 1 versions back, if the versions were inserted in order.
    rank: u32,
    older: Versions,
    jump: Option<NonNull<Version>>,
}

const _: () = assert!(align_of::<Version>() <= ALIGN);

impl Versions {
    #[inline]
    pub(super) fn newest(&self) -> Option<&Version> {
        // SAFETY: a linked version is initialised (versions-1) and alive (versions-3).
        unsafe { self.newest.load(Ordering::Acquire).as_ref() }
    }

    /// The last version whose trailer satisfies `is_before`, and the version that follows it.
    #[inline]
    pub(super) fn split(
        &self,
        is_before: impl Fn(u64) -> bool,
    ) -> (Option<&Version>, Option<&Version>) {
        let is_before = |version: &&Version| is_before(version.trailer);
        let (mut before, mut next) = (None, self.newest());
        while let Some(mut version) = next.filter(is_before) {
            while let Some(target) = version.jump().filter(is_before) {
                version = target;
            }
            (before, next) = (Some(version), version.older());
        }
        (before, next)
    }

    /// Inserts a version. It is allocated in `nodes`, and a long value in `values`.
    ///
    /// # Safety
    /// Both arenas must live as long as this list is used (versions-3).
    ///
    /// # Panics
    /// In debug builds, if the trailer is already present.
    pub(super) unsafe fn insert(
        &self,
        nodes: &mut Arena,
        values: &mut Arena,
        trailer: u64,
        value: &[u8],
    ) {
        let (newer, older) = self.split(|other| other > trailer);
        debug_assert!(
            older.is_none_or(|older| older.trailer != trailer),
            "memtable-1: an internal key is inserted once"
        );
        let (jump, rank) = older.map_or((None, 0), Version::jump_of_successor);
        let older = older.map_or(ptr::null(), ptr::from_ref).cast_mut();
        let is_short = value.len() <= SHORT_VALUE_LEN;
        let len = size_of::<Version>() + if is_short { value.len() } else { 0 };
        let version = nodes.allocate(len).cast::<Version>();
        // SAFETY: the pieces have the required size and alignment and are exclusively ours
        // (arena-1), so they cannot overlap `value`.
        unsafe {
            let value_at = match is_short {
                true => version.add(1).cast(),
                false => values.allocate(value.len()),
            };
            value_at.copy_from_nonoverlapping(NonNull::from(value).cast(), value.len());
            version.write(Version {
                trailer,
                value: value_at,
                value_len: u32::try_from(value.len()).expect("values are at most MAX_VALUE_LEN"),
                rank,
                older: Self {
                    newest: AtomicPtr::new(older),
                },
                jump,
            });
        }
        let link = &newer.map_or(self, |newer| &newer.older).newest;
        // INVARIANT versions-1: release.
        link.store(version.as_ptr(), Ordering::Release);
    }
}

impl Version {
    pub(super) fn trailer(&self) -> u64 {
        self.trailer
    }

    pub(super) fn value(&self) -> &[u8] {
        // SAFETY: the bytes were written with the version (versions-1) and are alive (versions-3).
        unsafe { NonNull::slice_from_raw_parts(self.value, self.value_len as usize).as_ref() }
    }

    #[inline]
    pub(super) fn older(&self) -> Option<&Self> {
        self.older.newest()
    }

    fn jump(&self) -> Option<&Self> {
        // SAFETY: the target was linked before this version (versions-1) and is alive (versions-3).
        self.jump.map(|target| unsafe { target.as_ref() })
    }

    /// The jump and rank of the next newer version. It spans two consecutive jumps of equal length,
    /// and otherwise leads to this version.
    fn jump_of_successor(&self) -> (Option<NonNull<Self>>, u32) {
        debug_assert!(
            self.jump().is_none_or(|to| to.trailer < self.trailer),
            "versions-2: a jump leads to an older version"
        );
        match self.jump() {
            Some(target) if target.rank == self.rank => (target.jump, self.rank + 1),
            _ => (Some(NonNull::from(self)), 1),
        }
    }
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn versions_2_every_version_is_found_in_logarithmic_steps() {
        let count: u64 = if cfg!(miri) { 40 } else { 5000 };
        let (mut nodes, mut values, versions) = (Arena::new(), Arena::new(), Versions::default());
        for trailer in 1..=count {
            // SAFETY: the arenas live until the end of the test.
            unsafe { versions.insert(&mut nodes, &mut values, trailer, b"") };
        }
        for wanted in 0..=count {
            let steps = Cell::new(0);
            let (newer, found) = versions.split(|trailer| {
                steps.set(steps.get() + 1);
                trailer > wanted
            });
            assert_eq!(newer.map_or(count + 1, Version::trailer), wanted + 1);
            assert_eq!(found.map_or(0, Version::trailer), wanted);
            assert!(steps.get() <= 4 * count.ilog2(), "{steps:?}");
        }
    }
}
