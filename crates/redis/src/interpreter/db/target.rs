//! [`Target`]: a collection that stays open while one or more commands add to it.

use bytes::Bytes;

use super::{Db, Open, Outcome};
use crate::collection::Shape;

pub(in crate::interpreter) struct Target<'d, 'a> {
    pub(in crate::interpreter) db: &'d Db<'a>,
    key: &'d Bytes,
    open: Option<Open<'d>>,
    has_changed: bool,
}

impl<'a> Db<'a> {
    /// Runs `commands` on the collection `key`, and then commits their changes.
    pub(in crate::interpreter) fn add_to<'d, T>(
        &'d self,
        key: &'d Bytes,
        commands: impl FnOnce(&mut Target<'d, 'a>) -> Outcome<T>,
    ) -> Outcome<T> {
        let mut target = Target {
            db: self,
            key,
            open: None,
            has_changed: false,
        };
        let result = commands(&mut target)?;
        if let Some(open) = &mut target.open {
            open.commit_if(target.has_changed)?;
        }
        Ok(result)
    }
}

impl<'d> Target<'d, '_> {
    /// Takes the collection. All commands of a target must use the same `shape`. Unless the command
    /// fails or the key is missing, it must [give the collection back](Self::keep).
    pub(in crate::interpreter) fn take(&mut self, shape: Shape) -> Outcome<Open<'d>> {
        match self.open.take() {
            Some(open) => Ok(open),
            None => self.db.open(self.key, shape),
        }
    }

    pub(in crate::interpreter) fn keep(&mut self, open: Open<'d>, has_changed: bool) {
        self.open = Some(open);
        self.has_changed |= has_changed;
    }
}
