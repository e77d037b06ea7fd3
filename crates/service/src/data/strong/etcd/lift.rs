//! [`Lift`]: converts between the revisions of a shard and those that etcd's clients see.
//!
//! An undropped shard continues its log, although another namespace may have used higher revisions under the
//! same name meanwhile. etcd's clients know only the number, and wait or fail if it goes back. An undrop
//! therefore raises an offset in the policy. All earlier revisions then count as compacted.

use bytes::Bytes;
use ringwood_api::error::Code;
use ringwood_node::Namespace;
use ringwood_strong::model::{
    Change, Event, Kind, Nested, Operand, Previous, Record, Revision, Step,
};

use crate::error::{Result, ServiceError};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Lift(u64);

impl Lift {
    pub(super) fn of(namespace: &Namespace) -> Self {
        Self(Revision::start_of(namespace.policy().etcd_lift).get())
    }

    /// Returns the client's form of a revision of the shard.
    pub(super) const fn up(self, revision: Revision) -> Revision {
        Revision::new(revision.get().saturating_add(self.0))
    }

    /// Returns the shard's form of a client's revision, or `None` if that precedes all of the shard's.
    pub(super) fn down(self, revision: Revision) -> Option<Revision> {
        revision.get().checked_sub(self.0).map(Revision::new)
    }

    /// Converts all revisions in a client's request.
    pub(super) fn lower_request(self, nested: &mut Nested) -> Result<()> {
        for compare in &mut nested.compares {
            if let Operand::Created { number } | Operand::Revision { number } = &mut compare.operand
                && *number > 0
            {
                // No key has revision 1, so it stands for any number between a missing key and all others.
                *number = number.saturating_sub_unsigned(self.0).max(1);
            }
        }
        for step in nested.then.iter_mut().chain(&mut nested.otherwise) {
            match step {
                Step::Nested { nested } => self.lower_request(nested)?,
                Step::Range { read } => {
                    for bound in [
                        &mut read.created.0,
                        &mut read.created.1,
                        &mut read.written.0,
                        &mut read.written.1,
                    ] {
                        *bound = self.down(*bound).unwrap_or_default();
                    }
                    if let Some(at) = &mut read.at {
                        *at = self.down(*at).unwrap_or_default();
                    }
                }
                Step::Load { .. } if self.0 > 0 => {
                    let detail = "an undropped namespace cannot keep the revisions of imported keys; import into a new one";
                    return Err(ServiceError::new(Code::TransactionInvalid, detail));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Converts the revisions of a record, and hides the header of a collection or a large value.
    pub(super) fn show(self, record: &mut Record) {
        record.revision = self.up(record.revision);
        record.created = self.up(record.created);
        if record.kind() != Kind::PLAIN {
            record.value = Bytes::new();
        }
    }

    pub(super) fn show_event(self, event: &mut Event) {
        event.revision = self.up(event.revision);
        if let Change::Put { record } = &mut event.change {
            self.show(record);
        }
        match &mut event.previous {
            Previous::Record(record) if record.is_kept() => self.show(record),
            Previous::Record(_) => event.previous = Previous::Unknown,
            Previous::Absent | Previous::Unknown => {}
        }
    }
}
