//! Takes a request and says how its answer comes.
//!
//! What memory can answer is answered on the caller's thread. A write is queued there, and its
//! reply rides inside its [`Persisting`] until the write is as durable as asked. What may have to
//! wait for the disk comes back as a [`Blocking`], to be run where waiting hurts nobody. What other nodes
//! have a part in comes back, checked, as a [`Replicated`].

use std::sync::Arc;

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_lsm::{Durability, Error, ReadTier};
use ringwood_protocol::coordinator::Level;
use ringwood_types::{Hlc, PartitionId};

use crate::error::NodeError;
use crate::eventual::coordinator::{
    Replicated, ReplicatedBatch, ReplicatedPage, Wanted, Writes, sole_replica,
};
use crate::eventual::replica::Payload;
use crate::local::batch;
use crate::local::pending_write::{Answer, DurableReply, Persisting};
use crate::local::scan::{self, Checked};
use crate::namespace::Namespace;
use crate::node::{Node, Shared};
use crate::replica_acks::Answered;
use crate::request::limits::check_key;
use crate::request::siblings::{Change, What};
use crate::request::{BatchItem, Consistency, KeyReply, Page, Put, Reply, Request, Scan};
use crate::storage::Write;

/// How the answer to a request comes.
#[derive(Debug)]
#[must_use = "the request is not answered yet"]
pub enum Step {
    /// Here it is.
    Reply(Result<Reply, NodeError>),
    /// When a write is durable.
    Persisting(Persisting),
    /// From a thread that may wait for the disk.
    Blocking(Blocking),
    /// From the replicas of its key, some of which are on other nodes.
    Replicated(Box<Replicated>),
    /// From the replicas of all partitions of a range.
    ReplicatedPage(Box<ReplicatedPage>),
    /// From the replicas of many keys.
    ReplicatedBatch(Box<ReplicatedBatch>),
}

impl From<Answer> for Step {
    fn from(answer: Answer) -> Self {
        match answer {
            Answer::Now(reply) => Self::Reply(reply),
            Answer::Durable(persisting) => Self::Persisting(persisting),
        }
    }
}

impl Step {
    /// Does what is left to do, on this thread, and gives the answer.
    ///
    /// # Errors
    /// [`NodeError`]; [`NodeError::HasReplicas`] where other nodes have to be asked.
    pub fn wait(self) -> Result<Reply, NodeError> {
        match self {
            Self::Reply(reply) => reply,
            Self::Persisting(persisting) => persisting.wait(),
            Self::Blocking(blocking) => blocking.run().wait(),
            Self::Replicated(one) => {
                sole_replica::wait(one.node().clone(), |now, until| one.begin(now, until))
            }
            Self::ReplicatedPage(page) => {
                sole_replica::wait(page.node().clone(), |now, until| page.begin(now, until))
            }
            Self::ReplicatedBatch(batch) => {
                sole_replica::wait(batch.node().clone(), |now, until| batch.begin(now, until))
            }
        }
    }
}

/// A request that may have to wait for the disk.
#[derive(Debug)]
#[must_use = "the request is not answered yet"]
pub struct Blocking {
    node: Node,
    work: Work,
}

#[derive(Debug)]
enum Work {
    Get {
        namespace: Arc<Namespace>,
        key: Bytes,
    },
    Put {
        namespace: Arc<Namespace>,
        put: Put,
        terms: Terms,
    },
    Scan {
        namespace: Arc<Namespace>,
        scan: Scan,
        now: UnixMillis,
    },
    Batch {
        namespace: Arc<Namespace>,
        items: Vec<BatchItem>,
        terms: Terms,
    },
}

/// What every write says beside what it writes.
#[derive(Clone, Copy, Debug)]
struct Terms {
    durability: Option<Durability>,
    consistency: Consistency,
    now: UnixMillis,
}

impl Blocking {
    /// Goes on, waiting for the disk where needed. What is then left is never [`Step::Blocking`].
    pub fn run(self) -> Step {
        let shared = &self.node.shared;
        match self.work {
            Work::Get { namespace, key } => {
                Step::Reply(shared.read(&namespace, &key, ReadTier::Disk))
            }
            Work::Put {
                namespace,
                put,
                terms,
            } => self.node.put(namespace, put, terms, ReadTier::Disk),
            Work::Scan {
                namespace,
                scan,
                now,
            } => Step::Reply(scan::answer(shared, &namespace, &scan, now).map(Reply::Page)),
            Work::Batch {
                namespace,
                items,
                terms,
            } => self.node.batch(namespace, items, terms, ReadTier::Disk),
        }
    }
}

impl Node {
    /// Checks changes of keys where concurrent writes stay, before any of them is made: a batch makes those that it can.
    ///
    /// # Errors
    /// What is wrong with the first that would be refused. Nothing was done.
    pub fn check_changes(
        &self,
        namespace: &Namespace,
        items: &[BatchItem],
    ) -> Result<(), NodeError> {
        let (shared, now) = (&self.shared, self.now());
        items.iter().try_for_each(|item| match item {
            BatchItem::Put(put) => shared
                .check_put_sibling(namespace, put, now, ReadTier::Memory)
                .map(drop),
            BatchItem::Delete { key, context } => shared
                .check_delete_sibling(namespace, key, context.as_deref())
                .map(drop),
            BatchItem::Get { key } => check_key(key),
        })
    }

    /// Takes a request. Never waits for the disk; `now` is [`Node::now`], read once for the request
    /// or for all that came with it.
    pub fn step(&self, now: UnixMillis, consistency: Consistency, request: Request) -> Step {
        if let Request::Get { namespace, key } | Request::Head { namespace, key } = &request {
            return self.get(consistency, namespace, key);
        }
        if let Err(refused) = self.shared.admit(request.namespace(), request.cost()) {
            return Step::Reply(Err(refused));
        }
        let sloppy = request.namespace().policy().sloppy;
        let consistency = Consistency {
            sloppy: consistency.sloppy.or(Some(sloppy)),
            ..consistency
        };
        let terms = |durability| Terms {
            durability,
            consistency,
            now,
        };
        match request {
            Request::Get { .. } | Request::Head { .. } => unreachable!("answered above"),
            Request::Put {
                namespace,
                put,
                durability,
            } => self.put(namespace, put, terms(durability), ReadTier::Memory),
            Request::Delete {
                namespace,
                key,
                context,
                durability,
            } => self.delete(namespace, key, context.as_deref(), terms(durability)),
            Request::Count {
                namespace,
                key,
                by,
                id,
                actor,
                durability,
            } => {
                let checked = self
                    .shared
                    .check_count(&namespace, &key, (by, id.as_deref()), actor);
                self.change(namespace, key, checked, terms(durability))
            }
            Request::Scan { namespace, scan }
                if !self.shared.is_alone() || namespace.policy().conflicts.keeps_siblings() =>
            {
                self.page_from_replicas(namespace, scan, consistency.read, now)
            }
            Request::Scan { .. } if !consistency.is_one() => {
                Step::Reply(Err(NodeError::TooFewReplicas))
            }
            // Hundreds of partitions are sought: too long for a thread that serves others.
            Request::Scan { namespace, scan } => self.blocking(Work::Scan {
                namespace,
                scan,
                now,
            }),
            Request::Batch {
                namespace,
                items,
                durability,
            } => self.batch(namespace, items, terms(durability), ReadTier::Memory),
        }
    }

    /// As [`Request::Get`], without a copy of the key where memory can answer.
    pub fn get(&self, consistency: Consistency, namespace: &Arc<Namespace>, key: &[u8]) -> Step {
        if let Err(refused) = self.shared.admit(namespace, 1) {
            return Step::Reply(Err(refused));
        }
        // Where concurrent writes stay there is one way for all, also where nobody else has the key.
        let keeps_siblings = namespace.policy().conflicts.keeps_siblings();
        if keeps_siblings || !self.shared.is_alone() {
            let partition = self.shared.store.partition(namespace, key);
            if keeps_siblings || !self.shared.is_alone_with(partition) {
                return self.get_from_replicas(consistency, namespace, (partition, key));
            }
        }
        if !consistency.is_one() {
            return Step::Reply(Err(NodeError::TooFewReplicas));
        }
        match self.shared.read(namespace, key, ReadTier::Memory) {
            Err(NodeError::Engine(Error::WouldBlock)) => {
                self.shared.counters.requests_blocked.add(1);
                self.blocking(Work::Get {
                    namespace: Arc::clone(namespace),
                    key: Bytes::copy_from_slice(key),
                })
            }
            answer => Step::Reply(answer),
        }
    }

    fn get_from_replicas(
        &self,
        consistency: Consistency,
        namespace: &Arc<Namespace>,
        (partition, key): (PartitionId, &[u8]),
    ) -> Step {
        if let Err(refused) = check_key(key).and_then(|()| namespace.check_alive()) {
            return Step::Reply(Err(refused));
        }
        self.shared.counters.keys_read.add(1);
        let wanted = Wanted::Read(Bytes::copy_from_slice(key));
        self.replicated((Arc::clone(namespace), partition), consistency, wanted)
    }

    fn page_from_replicas(
        &self,
        namespace: Arc<Namespace>,
        scan: Scan,
        level: Level,
        now: UnixMillis,
    ) -> Step {
        match Checked::new(&self.shared, &namespace, &scan) {
            Err(refused) => Step::Reply(Err(refused)),
            Ok(_) if self.view().is_none() && !self.shared.is_alone() => {
                Step::Reply(Err(NodeError::NoView))
            }
            Ok(checked) if checked.bounds.is_empty() => {
                Step::Reply(Ok(Reply::Page(Page::default())))
            }
            Ok(checked) => {
                let scan = (scan, checked);
                let page = ReplicatedPage::new(self.clone(), namespace, scan, level, now);
                Step::ReplicatedPage(Box::new(page))
            }
        }
    }

    fn batch(
        &self,
        namespace: Arc<Namespace>,
        items: Vec<BatchItem>,
        terms: Terms,
        tier: ReadTier,
    ) -> Step {
        let Terms {
            durability,
            consistency,
            now,
        } = terms;
        let keeps_siblings = namespace.policy().conflicts.keeps_siblings();
        let items = if !self.shared.is_alone() || keeps_siblings {
            match ReplicatedBatch::new(self, &namespace, &items, consistency, now, tier) {
                Err(refused) => return Step::Reply(Err(refused)),
                Ok(Some(batch)) => return Step::ReplicatedBatch(Box::new(batch)),
                Ok(None) => items,
            }
        } else if !consistency.is_one() {
            return Step::Reply(Err(NodeError::TooFewReplicas));
        } else {
            let durability = durability.unwrap_or(namespace.policy().durability);
            match batch::run(&self.shared, &namespace, items, durability, now, tier) {
                Ok(answer) => return answer.into(),
                Err(items) => items,
            }
        };
        debug_assert!(tier == ReadTier::Memory, "the disk never refuses to wait");
        self.shared.counters.requests_blocked.add(1);
        self.blocking(Work::Batch {
            namespace,
            items,
            terms,
        })
    }

    fn blocking(&self, work: Work) -> Step {
        let node = self.clone();
        Step::Blocking(Blocking { node, work })
    }

    fn replicated(
        &self,
        place: (Arc<Namespace>, PartitionId),
        consistency: Consistency,
        wanted: Wanted,
    ) -> Step {
        match self.standing(place.1) {
            Some(standing) => {
                let node = self.clone();
                let replicated = Replicated::new(node, standing, place, consistency, wanted);
                Step::Replicated(Box::new(replicated))
            }
            None => Step::Reply(Err(NodeError::NoView)),
        }
    }

    /// Changes a key where concurrent writes stay.
    fn change(
        &self,
        namespace: Arc<Namespace>,
        key: Bytes,
        checked: Result<(PartitionId, Change), NodeError>,
        terms: Terms,
    ) -> Step {
        let (partition, change) = match checked {
            Ok(checked) => checked,
            Err(refused) => return Step::Reply(Err(refused)),
        };
        let counters = &self.shared.counters;
        match change.what {
            What::Delete => counters.keys_deleted.add(1),
            _ => counters.keys_put.add(1),
        }
        let wanted = Wanted::Change { key, change };
        self.replicated((namespace, partition), terms.consistency, wanted)
    }

    fn put(&self, namespace: Arc<Namespace>, put: Put, terms: Terms, tier: ReadTier) -> Step {
        if namespace.policy().conflicts.keeps_siblings() {
            let checked = self
                .shared
                .check_put_sibling(&namespace, &put, terms.now, tier);
            return self.change(namespace, put.key, checked, terms);
        }
        let write = match self.shared.check_put(&namespace, &put, terms.now, tier) {
            Ok(write) => write,
            Err(NodeError::Engine(Error::WouldBlock)) => {
                self.shared.counters.requests_blocked.add(1);
                return self.blocking(Work::Put {
                    namespace,
                    put,
                    terms,
                });
            }
            Err(refused) => return Step::Reply(Err(refused)),
        };
        self.shared.counters.keys_put.add(1);
        if let Some(step) = self.write_alone(&namespace, &write, terms) {
            return step;
        }
        let (partition, context) = (write.partition, write.context);
        let payload = Payload::Put {
            deadline: write.deadline(),
            value: put.value,
            content_type: put.content_type.unwrap_or_default(),
        };
        let place = (namespace, partition);
        let writes = Writes::Key(put.key, payload);
        self.write_to_replicas(place, writes, context, terms)
    }

    fn delete(
        &self,
        namespace: Arc<Namespace>,
        key: Bytes,
        context: Option<&str>,
        terms: Terms,
    ) -> Step {
        if namespace.policy().conflicts.keeps_siblings() {
            let checked = self.shared.check_delete_sibling(&namespace, &key, context);
            return self.change(namespace, key, checked, terms);
        }
        let write = match self.shared.check_delete(&namespace, &key, context) {
            Ok(write) => write,
            Err(refused) => return Step::Reply(Err(refused)),
        };
        self.shared.counters.keys_deleted.add(1);
        if let Some(step) = self.write_alone(&namespace, &write, terms) {
            return step;
        }
        let (partition, context) = (write.partition, write.context);
        let place = (namespace, partition);
        let writes = Writes::Key(key, Payload::Delete);
        self.write_to_replicas(place, writes, context, terms)
    }

    fn write_to_replicas(
        &self,
        place: (Arc<Namespace>, PartitionId),
        writes: Writes,
        context: Hlc,
        terms: Terms,
    ) -> Step {
        let wanted = Wanted::Write { writes, context };
        self.replicated(place, terms.consistency, wanted)
    }

    /// Writes to a key whose only replica this node is. `None`: nothing was done, there are others.
    fn write_alone(&self, namespace: &Namespace, write: &Write<'_>, terms: Terms) -> Option<Step> {
        if !self.shared.is_alone_with(write.partition) {
            return None;
        }
        if !terms.consistency.is_one() {
            return Some(Step::Reply(Err(NodeError::TooFewReplicas)));
        }
        let durability = terms.durability.unwrap_or(namespace.policy().durability);
        let writes = std::slice::from_ref(write);
        let submitted = self
            .shared
            .store
            .submit(namespace, writes, durability, terms.now);
        Some(match submitted {
            Ok((ticket, written)) => {
                let written = written.first().expect("one for each write");
                let place = (namespace.id(), write.partition);
                let reply = KeyReply::of_write(place, written, Answered::default());
                let shared = Arc::clone(&self.shared);
                Step::Persisting(Persisting::new(shared, ticket, DurableReply::Key(reply)))
            }
            // Others have joined since it looked.
            Err(NodeError::HasReplicas) => return None,
            Err(error) => {
                self.shared.counters.writes_failed.add(1);
                Step::Reply(Err(error))
            }
        })
    }
}

impl Shared {
    fn read(&self, namespace: &Namespace, key: &[u8], tier: ReadTier) -> Result<Reply, NodeError> {
        check_key(key)?;
        namespace.check_alive()?;
        let entry = self.store.get(namespace, key, tier)?;
        self.counters.keys_read.add(1);
        Ok(Reply::Key(match entry {
            Some(entry) => {
                self.counters.keys_found.add(1);
                KeyReply::Entry(entry)
            }
            None => KeyReply::missing(),
        }))
    }
}
