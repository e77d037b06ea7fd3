//! Evaluates a [`Nested`] transaction: etcd's if-then-else, whose branches can contain further transactions.
//!
//! All comparisons must see the state from before the transaction (`nested-1`). If a branch puts `k` and then
//! runs an inner transaction that compares `k`, that comparison sees the old value. A first pass therefore
//! evaluates the comparisons and chooses all branches, and a second pass runs their operations in order.

use bytes::Bytes;

use super::leases;
use crate::model::{
    DeleteCause, Error, Item, KeyRange, Kind, LeaseId, Limit, Nested, NestedResult, RangePage,
    Record, Revision, Step, StepResult, limits,
};
use crate::program::Halt;
use crate::shard::draft::Draft;

struct Run<'a, 'b> {
    draft: &'a mut Draft<'b>,
    page_len: usize,
    /// The size of the results so far, in bytes.
    len: usize,
}

#[inline(never)]
pub(super) fn run(
    draft: &mut Draft<'_>,
    nested: &Nested,
    page_len: u32,
) -> Result<NestedResult, Halt> {
    // INVARIANT nested-2: the leader can acknowledge an entry before it applies it. A result with the
    // applied revision could therefore be older than an earlier response.
    draft.view.observe(draft.environment.committed);
    draft.is_for_etcd = draft.may_defer();
    let mut run = Run {
        draft,
        page_len: page_len as usize,
        len: 0,
    };
    // INVARIANT nested-1: choose all branches before any operation runs, so that no comparison sees a write
    // of this transaction.
    let mut outcomes = Vec::new();
    run.choose(nested, &mut outcomes)?;
    run.branch(nested, &mut outcomes.into_iter())
}

impl Run<'_, '_> {
    /// Adds the outcome of each transaction that will run to `outcomes`, in the order of their starts.
    fn choose(&mut self, nested: &Nested, outcomes: &mut Vec<bool>) -> Result<(), Halt> {
        let mut succeeded = true;
        for compare in &nested.compares {
            succeeded = succeeded && self.draft.compare(compare)?;
        }
        outcomes.push(succeeded);
        for step in nested.branch(succeeded) {
            if let Step::Nested { nested } = step {
                self.choose(nested, outcomes)?;
            }
        }
        Ok(())
    }

    fn branch(
        &mut self,
        nested: &Nested,
        outcomes: &mut std::vec::IntoIter<bool>,
    ) -> Result<NestedResult, Halt> {
        let succeeded = outcomes
            .next()
            .expect("both passes visit the same transactions");
        let steps = nested.branch(succeeded);
        let mut results = Vec::with_capacity(steps.len());
        for step in steps {
            results.push(match step {
                Step::Range { read } => {
                    self.draft.check_not_deferred(&read.range)?;
                    let page = self.draft.read_page(read, self.page_len, self.len)?;
                    self.range(page)?
                }
                Step::Put {
                    key,
                    value,
                    lease,
                    keeps_lease,
                    wants_previous,
                } => {
                    let previous = self.put(key, value.as_ref(), *lease, *keeps_lease)?;
                    StepResult::Put {
                        previous: self.previous(key, previous.filter(|_| *wants_previous))?,
                    }
                }
                Step::Delete {
                    range,
                    wants_previous,
                } => self.delete(range, *wants_previous)?,
                Step::Nested { nested } => StepResult::Nested {
                    result: self.branch(nested, outcomes)?,
                },
                Step::LeaseKeys { lease } => {
                    self.draft.check_not_deferred(&KeyRange::ALL)?;
                    let keys = self.draft.keys_of(*lease)?.into_iter();
                    let items = keys
                        .map(|key| Item {
                            key,
                            record: Record::default(),
                        })
                        .collect();
                    self.range(RangePage {
                        items,
                        ..RangePage::default()
                    })?
                }
                Step::Load { item } => self.load(item)?,
            });
        }
        Ok(NestedResult { succeeded, results })
    }

    fn range(&mut self, page: RangePage) -> Result<StepResult, Halt> {
        page.items.iter().try_for_each(|item| self.count(item))?;
        Ok(StepResult::Range { page })
    }

    /// Writes a key, and returns the record that this replaces.
    fn put(
        &mut self,
        key: &Bytes,
        value: Option<&Bytes>,
        mut lease: Option<LeaseId>,
        keeps_lease: bool,
    ) -> Result<Option<Record>, Halt> {
        let current = self.draft.get(key)?;
        let value = match (value, &current) {
            (Some(value), _) => value.clone(),
            (None, Some(record)) if record.kind() == Kind::PLAIN => record.value.clone(),
            (None, Some(_)) => return Err(Error::WrongKind.into()),
            (None, None) => return Err(Error::KeyNotFound.into()),
        };
        if keeps_lease {
            lease = current.as_ref().ok_or(Error::KeyNotFound)?.lease;
        } else if let Some(lease) = lease {
            leases::check_covers(self.draft, lease, key)?;
        }
        self.draft.put(
            key,
            current.as_ref(),
            Record {
                lease,
                value,
                ..Record::default()
            },
        )?;
        self.draft.event_order.push(key.clone());
        Ok(current)
    }

    fn delete(&mut self, range: &KeyRange, wants_previous: bool) -> Result<StepResult, Halt> {
        self.draft.check_not_deferred(range)?;
        let listed = match range.only_key() {
            Some(key) => {
                let record = self.draft.with_hidden(|draft| draft.get_and_keep(key))?;
                let found = record.map(|record| (key.clone(), (&record).into()));
                Ok(Vec::from_iter(found))
            }
            None => self.draft.with_hidden(|draft| draft.list(range)),
        };
        let is_large = match &listed {
            Ok(listed) => !self.draft.has_room_for(listed),
            Err(halt) => matches!(halt, Halt::Failed(Error::OverLimit { .. })),
        };
        if is_large && !wants_previous && self.draft.may_defer() {
            return Ok(StepResult::Delete {
                keys: self.draft.defer_range(range)?,
                previous: Vec::new(),
            });
        }
        let listed = listed?;
        let keys = listed.len() as u64;
        let mut previous = Vec::new();
        for (key, footprint) in listed {
            if wants_previous {
                let record = self.draft.get(&key)?;
                previous.extend(self.previous(&key, record)?);
            }
            self.draft.delete(&key, footprint, DeleteCause::Requested)?;
            self.draft.event_order.push(key);
        }
        Ok(StepResult::Delete { keys, previous })
    }

    fn load(&mut self, Item { key, record }: &Item) -> Result<StepResult, Halt> {
        let first = Revision::start_of(self.draft.environment.last.generation());
        let is_ordered = Revision::NONE < record.created
            && record.created <= record.revision
            && record.revision < first;
        if !is_ordered || !(1..=record.revision.get()).contains(&record.version) {
            let why = format!(
                "the version and the create revision of an imported key must be from 1 to its revision, which must be less than {first}"
            );
            return Err(Error::invalid(why).into());
        }
        match self.draft.get(key)? {
            Some(stored) if stored.revision == record.revision && stored.value == record.value => {}
            Some(_) => {
                return Err(Error::invalid(
                    "an imported key already exists with another revision or value",
                )
                .into());
            }
            None => {
                self.put(key, Some(&record.value), record.lease, false)?;
                self.draft.backdate(key, record);
            }
        }
        Ok(StepResult::Put { previous: None })
    }

    fn previous(&mut self, key: &Bytes, record: Option<Record>) -> Result<Option<Item>, Halt> {
        let Some(record) = record else {
            return Ok(None);
        };
        let record = self
            .draft
            .join(record)?
            .written_at(self.draft.environment.revision);
        let item = Item {
            key: key.clone(),
            record,
        };
        self.count(&item)?;
        Ok(Some(item))
    }

    /// Adds an item to the size of the results. The first one may exceed the limit.
    fn count(&mut self, item: &Item) -> Result<(), Limit> {
        let is_first = self.len == 0;
        self.len += item.size();
        if !is_first && self.len > limits::RESULTS_LEN_MAX {
            return Err(Limit::ResultsLen);
        }
        Ok(())
    }
}
