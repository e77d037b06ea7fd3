//! A cursor that hides the rows of the ingestions that were committed after a snapshot (`ingest-5`).

use crate::cursor::Cursor;
use crate::error::Result;
use crate::key::{InternalKey, SeqNo};
use crate::memory::slice::Slice;

pub(crate) struct SkippingCursor<C> {
    inner: C,
    unseen: Box<[SeqNo]>,
}

impl<C: Cursor> SkippingCursor<C> {
    pub(crate) fn new(inner: C, unseen: &[SeqNo]) -> Self {
        Self {
            inner,
            unseen: unseen.into(),
        }
    }

    fn pass_unseen(&mut self, step: fn(&mut C) -> Result<()>) -> Result<()> {
        while self.inner.valid() && self.unseen.contains(&self.inner.key().seq()) {
            step(&mut self.inner)?;
        }
        Ok(())
    }
}

impl<C: Cursor> Cursor for SkippingCursor<C> {
    fn valid(&self) -> bool {
        self.inner.valid()
    }

    fn seek_to_first(&mut self) -> Result<()> {
        self.inner.seek_to_first()?;
        self.pass_unseen(C::next)
    }

    fn seek_to_last(&mut self) -> Result<()> {
        self.inner.seek_to_last()?;
        self.pass_unseen(C::prev)
    }

    fn seek(&mut self, target: InternalKey<'_>) -> Result<()> {
        self.inner.seek(target)?;
        self.pass_unseen(C::next)
    }

    fn seek_back(&mut self, target: InternalKey<'_>) -> Result<()> {
        self.inner.seek_back(target)?;
        self.pass_unseen(C::prev)
    }

    fn next(&mut self) -> Result<()> {
        self.inner.next()?;
        self.pass_unseen(C::next)
    }

    fn prev(&mut self) -> Result<()> {
        self.inner.prev()?;
        self.pass_unseen(C::prev)
    }

    fn skip_older(&mut self, seq: SeqNo, target: InternalKey<'_>) -> Result<()> {
        self.inner.skip_older(seq, target)?;
        self.pass_unseen(C::next)
    }

    fn skip_older_back(&mut self, seq: SeqNo, target: InternalKey<'_>) -> Result<()> {
        self.inner.skip_older_back(seq, target)?;
        self.pass_unseen(C::prev)
    }

    fn key(&self) -> InternalKey<'_> {
        self.inner.key()
    }

    fn value(&self) -> &[u8] {
        self.inner.value()
    }

    fn pin_value(&self) -> Slice {
        self.inner.pin_value()
    }
}
