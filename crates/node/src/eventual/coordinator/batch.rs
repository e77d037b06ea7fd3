//! A client's batch, over the replicas of its keys: gets each by themselves, writes together with those of their
//! partition.
//!
//! # Invariants
//! - `coordinate-batch-1`: a get finds what was stored before the batch, or what the last write before it makes of
//!   its key.
//! - `coordinate-batch-2` (24): writes of one partition are one write: each replica has all of them or none. Where
//!   concurrent writes stay, each is one by itself; those of a key begin in their order.
//!
//! *Not here*: what is wrong with items (`batch`), how many replicas are enough (`key`).

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_lsm::{ReadTier, Slice};
use ringwood_protocol::Time;
use ringwood_protocol::coordinator::Standing;
use ringwood_types::{Hlc, PartitionId};

use super::key::{OverReplicas, Replicated, Wanted};
use super::{Coordinate, Effect, Tag, Writes};
use crate::error::NodeError;
use crate::eventual::replica::{Payload, PeerReply};
use crate::local::batch::{ItemResult, Plan, check_size, take_room};
use crate::namespace::Namespace;
use crate::node::Node;
use crate::request::limits::check_key;
use crate::request::siblings::Change;
use crate::request::{BatchItem, Consistency, KeyReply, Reply};
use crate::storage::Entry;

/// Parts of a batch that are under way together.
const AT_ONCE_MAX: usize = 32;

/// A batch of which keys are on other nodes too: it was checked, and nothing was done yet.
#[derive(Debug)]
#[must_use = "the request is not answered yet"]
pub struct ReplicatedBatch {
    node: Node,
    namespace: Arc<Namespace>,
    consistency: Consistency,
    /// What is known of every item.
    results: Vec<Option<ItemResult>>,
    writes: Vec<BatchWrite>,
    /// Gets that a write of this batch answers: item and index of the write.
    echoes: Vec<(usize, usize)>,
    /// Gets without which no write begins.
    early: usize,
    /// In the order in which they begin: those first.
    waiting: VecDeque<Part>,
    /// Bytes of values that gets may still answer.
    room: usize,
}

#[derive(Debug)]
struct BatchWrite {
    item: usize,
    partition: PartitionId,
    key: Bytes,
    payload: Payload,
    context: Hlc,
}

/// What is done at a time.
#[derive(Clone, Debug)]
struct Part {
    partition: PartitionId,
    wants: Wants,
}

#[derive(Clone, Debug)]
enum Wants {
    /// The value of a key.
    Get { item: usize, key: Bytes },
    /// These writes, by their index.
    Writes(Vec<usize>),
    /// That a key where concurrent writes stay is changed.
    Change {
        item: usize,
        key: Bytes,
        change: Change,
    },
}

impl ReplicatedBatch {
    /// Checks a batch. `None`: `tier` does not suffice for that.
    pub(crate) fn new(
        node: &Node,
        namespace: &Arc<Namespace>,
        items: &[BatchItem],
        consistency: Consistency,
        now: UnixMillis,
        tier: ReadTier,
    ) -> Result<Option<Self>, NodeError> {
        let shared = &node.shared;
        if namespace.policy().conflicts.keeps_siblings() {
            let batch = Self::of_siblings(node, namespace, items, consistency, now);
            return batch.map(Some);
        }
        let Some(plan) = Plan::new(shared, namespace, items, now, tier)? else {
            return Ok(None);
        };
        plan.count(shared);
        let mut groups = BTreeMap::<PartitionId, Vec<usize>>::new();
        for (index, write) in plan.writes.iter().enumerate() {
            groups.entry(write.partition).or_default().push(index);
        }
        let written: HashSet<&[u8]> = plan.writes.iter().map(|write| write.key).collect();
        let get = |&(item, key): &(usize, &[u8])| Part {
            partition: shared.store.partition(namespace, key),
            wants: Wants::Get {
                item,
                key: Bytes::copy_from_slice(key),
            },
        };
        // INVARIANT coordinate-batch-1
        let (early, late): (Vec<_>, Vec<_>) = plan
            .reads
            .iter()
            .partition(|(_, key)| written.contains(key));
        let groups = groups.into_iter().map(|(partition, writes)| Part {
            partition,
            wants: Wants::Writes(writes),
        });
        let waiting = early.iter().map(get).chain(groups);
        let waiting = waiting.chain(late.iter().map(get)).collect();
        let writes = plan.writes.iter().zip(&plan.write_items);
        let writes = writes.map(|(write, &item)| BatchWrite {
            item,
            partition: write.partition,
            key: Bytes::copy_from_slice(write.key),
            payload: payload(&items[item], write.deadline()),
            context: write.context,
        });
        Ok(Some(Self {
            node: node.clone(),
            namespace: Arc::clone(namespace),
            consistency,
            early: early.len(),
            waiting,
            writes: writes.collect(),
            results: plan.results,
            echoes: plan.echoes,
            room: plan.room,
        }))
    }

    /// The same where concurrent writes stay.
    fn of_siblings(
        node: &Node,
        namespace: &Arc<Namespace>,
        items: &[BatchItem],
        consistency: Consistency,
        now: UnixMillis,
    ) -> Result<Self, NodeError> {
        let shared = &node.shared;
        check_size(shared, namespace, items)?;
        let (mut waiting, mut results) = (VecDeque::new(), Vec::with_capacity(items.len()));
        for (item, one) in items.iter().enumerate() {
            let key = Bytes::copy_from_slice(one.key());
            let checked = match one {
                BatchItem::Get { .. } => check_key(&key).map(|()| None),
                BatchItem::Put(put) => shared
                    .check_put_sibling(namespace, put, now, ReadTier::Memory)
                    .map(Some),
                BatchItem::Delete { context, .. } => shared
                    .check_delete_sibling(namespace, &key, context.as_deref())
                    .map(Some),
            };
            let part = checked.map(|change| Part {
                partition: shared.store.partition(namespace, &key),
                wants: match change {
                    None => Wants::Get { item, key },
                    Some((_, change)) => Wants::Change { item, key, change },
                },
            });
            results.push(match part {
                Ok(part) => {
                    waiting.push_back(part);
                    None
                }
                Err(refused) => Some(Err(refused)),
            });
        }
        shared.counters.batches.add(1);
        Ok(Self {
            node: node.clone(),
            namespace: Arc::clone(namespace),
            consistency,
            early: 0,
            waiting,
            writes: Vec::new(),
            results,
            echoes: Vec::new(),
            room: shared.limits.page_len_max,
        })
    }

    pub(crate) fn node(&self) -> &Node {
        &self.node
    }

    /// Begins it; the client is answered by `deadline`.
    #[must_use]
    pub fn begin(self, now: Time, deadline: Time) -> BatchOverReplicas {
        let mut batch = BatchOverReplicas {
            batch: self,
            deadline,
            parts: BTreeMap::new(),
            begun: 0,
            under_way: 0,
            changing: HashSet::new(),
            effects: VecDeque::new(),
            is_answered: false,
        };
        batch.proceed(now, Vec::new());
        batch
    }
}

fn payload(item: &BatchItem, deadline: Option<UnixMillis>) -> Payload {
    match item {
        BatchItem::Put(put) => Payload::Put {
            value: put.value.clone(),
            content_type: put.content_type.clone().unwrap_or_default(),
            deadline,
        },
        BatchItem::Get { .. } | BatchItem::Delete { .. } => Payload::Delete,
    }
}

/// The coordinator of a client's batch.
pub struct BatchOverReplicas {
    batch: ReplicatedBatch,
    deadline: Time,
    /// Those that have begun and are not over, by their number. What is answered may go on.
    parts: BTreeMap<usize, (Part, OverReplicas)>,
    begun: usize,
    /// Parts that have begun and have no answer.
    under_way: usize,
    /// Keys that are being changed, where concurrent writes stay.
    changing: HashSet<Bytes>,
    effects: VecDeque<Effect<Result<Reply, NodeError>>>,
    is_answered: bool,
}

impl BatchOverReplicas {
    /// Takes what came of the parts that have moved, and begins others.
    fn proceed(&mut self, now: Time, mut moved: Vec<usize>) {
        loop {
            moved.drain(..).for_each(|part| self.take(part));
            match self.begin_next(now) {
                Some(part) => moved.push(part),
                None => break,
            }
        }
        let is_done = self.batch.waiting.is_empty() || now >= self.deadline;
        if self.under_way == 0 && is_done && !self.is_answered {
            self.is_answered = true;
            let reply = Reply::Batch(self.batch.results());
            self.effects.push_back(Effect::Reply(Ok(reply)));
        }
    }

    fn begin_next(&mut self, now: Time) -> Option<usize> {
        let Self {
            batch,
            parts,
            changing,
            ..
        } = self;
        if self.is_answered || self.under_way >= AT_ONCE_MAX || now >= self.deadline {
            return None;
        }
        let may = |part: &mut Part| match &part.wants {
            Wants::Get { key, .. } | Wants::Change { key, .. } => !changing.contains(key),
            Wants::Writes(_) => batch.early == 0,
        };
        let part = batch.waiting.pop_front_if(may)?;
        if let Wants::Change { key, .. } = &part.wants {
            changing.insert(key.clone());
        }
        let number = self.begun;
        self.begun += 1;
        self.under_way += 1;
        match batch.node.standing(part.partition) {
            Some(standing) => {
                let replicated = batch.replicated(&part, standing);
                let over = replicated.begin(now, self.deadline);
                parts.insert(number, (part, over));
            }
            None => self.ended(&part, Err(NodeError::NoView)),
        }
        Some(number)
    }

    /// Does what a part wants.
    fn take(&mut self, number: usize) {
        let Some((part, over)) = self.parts.get_mut(&number) else {
            return;
        };
        let mut answer = None;
        while let Some(effect) = over.poll_effect() {
            match effect {
                Effect::Ask { to, tag, request } => {
                    let tag = Tag {
                        part: number,
                        ..tag
                    };
                    self.effects.push_back(Effect::Ask { to, tag, request });
                }
                Effect::Renew { partition, epoch } => {
                    self.effects.push_back(Effect::Renew { partition, epoch });
                }
                Effect::Reply(reply) => answer = Some((part.clone(), reply)),
            }
        }
        if over.next_deadline().is_none() {
            self.parts.remove(&number);
        }
        if let Some((part, reply)) = answer {
            self.ended(&part, reply);
        }
    }

    fn ended(&mut self, part: &Part, reply: Result<Reply, NodeError>) {
        self.under_way -= 1;
        match &part.wants {
            Wants::Get { item, .. } => self.batch.got(*item, reply),
            Wants::Change { item, key, .. } => {
                self.changing.remove(key);
                self.batch.got(*item, reply);
            }
            Wants::Writes(writes) => self.batch.written(writes, reply),
        }
    }

    /// Those parts of which that holds.
    fn numbers(&self, which: impl Fn(&Part, &OverReplicas) -> bool) -> Vec<usize> {
        let parts = self.parts.iter();
        let parts = parts.filter(|(_, (part, over))| which(part, over));
        parts.map(|(&number, _)| number).collect()
    }
}

impl ReplicatedBatch {
    fn replicated(&self, part: &Part, standing: Standing) -> Replicated {
        let wanted = match &part.wants {
            Wants::Get { key, .. } => Wanted::Read(key.clone()),
            Wants::Change { key, change, .. } => Wanted::Change {
                key: key.clone(),
                change: change.clone(),
            },
            Wants::Writes(writes) => {
                let writes = writes.iter().map(|&index| &self.writes[index]);
                Wanted::Write {
                    context: writes
                        .clone()
                        .map(|write| write.context)
                        .max()
                        .unwrap_or(Hlc::ZERO),
                    writes: Writes::Group(
                        writes
                            .map(|write| (write.key.clone(), write.payload.clone()))
                            .collect(),
                    ),
                }
            }
        };
        let place = (Arc::clone(&self.namespace), part.partition);
        Replicated::new(self.node.clone(), standing, place, self.consistency, wanted)
    }

    fn got(&mut self, item: usize, reply: Result<Reply, NodeError>) {
        self.early = self.early.saturating_sub(1);
        let reply = reply.map(|reply| match reply {
            Reply::Key(reply) => reply,
            other => unreachable!("a get is answered by {other:?}"),
        });
        self.results[item] = Some(self.with_room(reply));
    }

    /// Values that are answered take room; the last one may go beyond it.
    fn with_room(&mut self, reply: ItemResult) -> ItemResult {
        let len = match &reply {
            Ok(KeyReply::Entry(entry)) => entry.value().len(),
            Ok(KeyReply::Siblings(entries)) => entries.iter().map(|one| one.value().len()).sum(),
            _ => 0,
        };
        match take_room(&mut self.room, len) {
            true => reply,
            false => Err(NodeError::Unprocessed),
        }
    }

    fn written(&mut self, writes: &[usize], reply: Result<Reply, NodeError>) {
        let replies = match reply {
            Ok(Reply::Batch(replies)) => replies,
            Ok(other) => unreachable!("writes are answered by {other:?}"),
            Err(error) => vec![Err(error); writes.len()],
        };
        for (&write, reply) in writes.iter().zip(replies) {
            self.results[self.writes[write].item] = Some(reply);
        }
    }

    /// What is known of every item: those whose turn has not come are left unprocessed.
    fn results(&mut self) -> Vec<ItemResult> {
        for (item, write) in std::mem::take(&mut self.echoes) {
            let write = &self.writes[write];
            if let Some(written) = &self.results[write.item] {
                let echo = written
                    .clone()
                    .and_then(|written| self.echo(write, written));
                self.results[item] = Some(self.with_room(echo));
            }
        }
        let results = std::mem::take(&mut self.results).into_iter();
        let complete = |result: Option<_>| result.unwrap_or(Err(NodeError::Unprocessed));
        results.map(complete).collect()
    }

    /// What a get finds behind a write.
    fn echo(&self, write: &BatchWrite, written: KeyReply) -> ItemResult {
        let partition = write.partition;
        Ok(match written {
            KeyReply::Stored {
                version,
                deadline,
                answered,
                ..
            } => {
                let record = Slice::from_owner(write.payload.record(version));
                let entry = Entry::decode((self.namespace.id(), partition), record, deadline)
                    .map_err(|cause| NodeError::DamagedRecord { partition, cause })?;
                let entry = entry.expect("it has a value");
                KeyReply::Entry(entry.answered_by(answered))
            }
            KeyReply::Deleted {
                context, answered, ..
            } => KeyReply::Missing {
                context: Some(context),
                answered,
            },
            found => found,
        })
    }
}

impl Coordinate for BatchOverReplicas {
    type Outcome = Result<Reply, NodeError>;

    fn told(&mut self, now: Time, tag: Tag, reply: PeerReply) {
        if let Some((_, over)) = self.parts.get_mut(&tag.part) {
            over.told(now, tag, reply);
            self.proceed(now, vec![tag.part]);
        }
    }

    fn wake(&mut self, now: Time) {
        let due = self.numbers(|_, over| over.next_deadline().is_some_and(|due| due <= now));
        for number in &due {
            let (_, over) = self.parts.get_mut(number).expect("it is there");
            over.wake(now);
        }
        self.proceed(now, due);
    }

    fn renewed(&mut self, now: Time, partition: PartitionId, standing: Standing) {
        let there = self.numbers(|part, _| part.partition == partition);
        for number in &there {
            let (_, over) = self.parts.get_mut(number).expect("it is there");
            over.renewed(now, partition, standing);
        }
        self.proceed(now, there);
    }

    fn abandoned(&mut self, now: Time) {
        self.is_answered = true;
        self.batch.waiting.clear();
        let all = self.numbers(|_, _| true);
        for (_, over) in self.parts.values_mut() {
            over.abandoned(now);
        }
        self.proceed(now, all);
    }

    fn poll_effect(&mut self) -> Option<Effect<Self::Outcome>> {
        self.effects.pop_front()
    }

    fn next_deadline(&self) -> Option<Time> {
        let deadlines = self.parts.values().map(|(_, over)| over.next_deadline());
        deadlines.flatten().min()
    }

    fn bytes_held(&self) -> usize {
        let parts = self.parts.values();
        parts.map(|(_, over)| over.bytes_held()).sum()
    }
}
