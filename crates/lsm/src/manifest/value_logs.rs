//! The value logs of one keyspace at one time, and how much of each is pointed to.
//!
//! The manifest does not list them: they follow from what its tables point into.
//!
//! # Invariants
//! - `values-1`: a version has exactly the value logs that its tables point into. So whoever holds a version
//!   can read every value of it, and a log goes with the last version that needs it.

use std::sync::Arc;

use crate::files::FileNumber;
use crate::manifest::table::{Table, ValueLog};

/// The value logs of a version.
#[derive(Clone, Debug, Default)]
pub(crate) struct ValueLogs {
    /// By number.
    logs: Vec<Usage>,
    len: u64,
    garbage_len: u64,
}

/// A value log, and how much of it is needed.
#[derive(Clone, Debug)]
pub(crate) struct Usage {
    pub(crate) number: FileNumber,
    pub(crate) log: Arc<ValueLog>,
    /// Bytes that tables point to.
    pub(crate) live_len: u64,
}

impl Usage {
    /// Bytes that nothing points to.
    pub(crate) fn garbage_len(&self) -> u64 {
        self.log.len.saturating_sub(self.live_len)
    }

    /// Their share of the log, 0 to 1.
    pub(crate) fn garbage(&self) -> f64 {
        self.garbage_len() as f64 / self.log.len.max(1) as f64
    }
}

impl ValueLogs {
    /// INVARIANT values-1: what there is once tables have come, with the logs that are `new`, and gone; and the logs
    /// that nothing points into any more.
    ///
    /// # Panics
    /// When a table points into a log that is neither here nor new.
    pub(crate) fn with(
        &self,
        new: impl IntoIterator<Item = Arc<ValueLog>>,
        added: &[(usize, Arc<Table>)],
        removed: &[(usize, Arc<Table>)],
    ) -> (Self, Vec<Usage>) {
        let mut next = self.clone();
        next.logs.extend(new.into_iter().map(|log| Usage {
            number: log.number,
            log,
            live_len: 0,
        }));
        next.logs.sort_by_key(|usage| usage.number);
        for (log, len) in references(added) {
            let live_len = next.live_len_mut(log);
            *live_len = live_len.saturating_add(len);
        }
        for (log, len) in references(removed) {
            let live_len = next.live_len_mut(log);
            *live_len = live_len.saturating_sub(len);
        }
        let dead = next
            .logs
            .extract_if(.., |usage| usage.live_len == 0)
            .collect();
        next.len = next.iter().map(|usage| usage.log.len).sum();
        next.garbage_len = next.iter().map(Usage::garbage_len).sum();
        (next, dead)
    }

    #[inline]
    pub(crate) fn get(&self, number: FileNumber) -> Option<&Usage> {
        self.find(number).map(|at| &self.logs[at])
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &Usage> {
        self.logs.iter()
    }

    /// Bytes of all files.
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    /// Bytes of them that nothing points to.
    pub(crate) fn garbage_len(&self) -> u64 {
        self.garbage_len
    }

    fn live_len_mut(&mut self, number: FileNumber) -> &mut u64 {
        let at = self
            .find(number)
            .expect("tables point into logs that exist");
        &mut self.logs[at].live_len
    }

    fn find(&self, number: FileNumber) -> Option<usize> {
        self.logs
            .binary_search_by_key(&number, |usage| usage.number)
            .ok()
    }
}

fn references(tables: &[(usize, Arc<Table>)]) -> impl Iterator<Item = (FileNumber, u64)> {
    tables.iter().flat_map(|(_, table)| table.references.iter())
}
