//! The tables and value logs in which a read has failed since their last examination.

use std::collections::BTreeSet;
use std::sync::Mutex;

use crate::files::FileNumber;
use crate::util::locks::lock;

/// The files that wait for [`Db::examine_damage`](crate::Db::examine_damage).
#[derive(Debug, Default)]
pub(crate) struct Suspects(Mutex<BTreeSet<FileNumber>>);

impl Suspects {
    #[cold]
    pub(crate) fn add(&self, file: FileNumber) {
        lock(&self.0).insert(file);
    }

    pub(crate) fn take(&self) -> BTreeSet<FileNumber> {
        std::mem::take(&mut lock(&self.0))
    }

    pub(crate) fn is_empty(&self) -> bool {
        lock(&self.0).is_empty()
    }
}
