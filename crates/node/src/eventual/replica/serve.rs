//! Carries out what coordinators ask, as far as memory can, on the caller's thread.
//!
//! # Invariants
//! - `serve-1` (3): nothing is minted in any other epoch than the partition's here, and nothing is stored in an
//!   earlier one.
//! - `serve-2` (1): what a replica answers is on its disk, what it minted and what it stored, whatever its namespace
//!   wants.

use std::time::Duration;

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_lsm::{Error, ReadTier, Ticket};
use ringwood_protocol::coordinator::Failure;
use ringwood_protocol::handoff::Pile;
use ringwood_protocol::topology::{NodeState, View};
use ringwood_types::{Epoch, Hlc, Kind, PartitionId, Version};

use super::message::{
    Found, GroupRequest, Keep, KeyRequest, Marked, Payload, PeerReply, PeerRequest, ReplicaRequest,
    WriteGroup,
};
use crate::coverage::sometimes;
use crate::error::{NodeError, Outcome};
use crate::identity::watermark::DiskMark;
use crate::injected_bugs::{Plant, is_planted};
use crate::namespace::Namespace;
use crate::node::{Node, Shared};
use crate::request::limits::check_key;
use crate::storage::{Arrival, Arrived, Change, Drafted, NotTaken, Write, in_group};
use crate::validate::{check_content_type, is_stored, is_version};

/// How the answer to a coordinator comes.
#[derive(Debug)]
#[must_use = "the coordinator is not answered yet"]
pub enum Serving {
    /// Here it is.
    Reply(PeerReply),
    /// When this is durable; see [`PeerReply::once`].
    Persisting(Ticket, PeerReply),
    /// Once this ticket is complete, whatever becomes of it: then it is to be asked again.
    Behind(Ticket, Deferred),
    /// From a thread that may wait for the disk.
    Blocking(Deferred),
    /// When it is asked again after [`Serving::EARLY`]: whoever asks knows of a later epoch than this node, which will
    /// hear of it in a moment.
    Early(Deferred),
}

impl Serving {
    /// See [`Serving::Early`].
    pub const EARLY: Duration = Duration::from_millis(2);
}

/// How often it is looked whether an epoch is known by now. Longer, and the node does not hear from its cluster.
const EARLY_MAX: u32 = 500;

/// A question that is to be asked again.
#[derive(Debug)]
pub struct Deferred {
    node: Node,
    request: PeerRequest,
    /// How often it came too early.
    early: u32,
}

impl Deferred {
    /// Asks again, on a thread that may wait for the disk. Never [`Serving::Blocking`].
    pub fn run(self, now: UnixMillis) -> Serving {
        let early = self.early + 1;
        match self.node.serve_from(now, self.request, ReadTier::Disk) {
            Serving::Early(_) if early > EARLY_MAX => {
                Serving::Reply(PeerReply::Failed(Failure::Refused))
            }
            Serving::Early(again) => Serving::Early(Self { early, ..again }),
            serving => serving,
        }
    }
}

impl PeerReply {
    /// This answer, once what it depends on was written, or was not.
    #[must_use]
    pub fn once(self, written: Result<(), Error>) -> Self {
        match written {
            Ok(()) => self,
            Err(error) => Self::Failed(failure(&error.into())),
        }
    }
}

impl Node {
    /// How far this node's disk has come. Nothing, while it answers for nothing: what it writes then may be written by
    /// several starts before one is registered.
    pub(crate) fn disk_mark(&self) -> DiskMark {
        match self.shared.view.load().is_some() {
            true => (self.shared.disk_marks).own(self.shared.store.db().synced().get()),
            false => DiskMark::default(),
        }
    }

    /// An answer of this node, as another gets it.
    #[must_use]
    pub fn mark(&self, reply: PeerReply) -> Marked {
        let mark = self.disk_mark();
        Marked { mark, reply }
    }

    /// Takes the answer of another node.
    #[must_use]
    pub fn unmark(&self, answer: Marked) -> PeerReply {
        self.shared.disk_marks.hear(answer.mark);
        answer.reply
    }

    /// Takes a coordinator's question. Never waits for the disk.
    pub fn serve(&self, now: UnixMillis, request: PeerRequest) -> Serving {
        self.serve_from(now, request, ReadTier::Memory)
    }

    pub(crate) fn serve_from(
        &self,
        now: UnixMillis,
        request: PeerRequest,
        tier: ReadTier,
    ) -> Serving {
        match self.shared.try_serve(now, &request, tier) {
            Ok(Served::Reply(reply)) => Serving::Reply(reply),
            Ok(Served::Persisting(ticket, reply)) => Serving::Persisting(ticket, reply),
            Ok(Served::Behind(ticket)) => Serving::Behind(ticket, self.defer(request)),
            Err(NotTaken::Node(NodeError::Engine(Error::WouldBlock))) => {
                Serving::Blocking(self.defer(request))
            }
            Err(NotTaken::Ahead) => {
                sometimes!(AskedEarly);
                Serving::Early(self.defer(request))
            }
            Err(not_taken) => Serving::Reply(PeerReply::Failed(why(&not_taken))),
        }
    }

    fn defer(&self, request: PeerRequest) -> Deferred {
        let node = self.clone();
        Deferred {
            node,
            request,
            early: 0,
        }
    }
}

enum Served {
    Reply(PeerReply),
    Persisting(Ticket, PeerReply),
    Behind(Ticket),
}

/// What whoever asks takes this node for.
#[derive(Clone, Copy)]
pub(super) enum Role {
    Minter,
    /// Mints where nobody's order hangs on its clock: also while it is rebuilt.
    Owner,
    Holder,
    Reader,
}

impl Shared {
    fn try_serve(
        &self,
        now: UnixMillis,
        asked: &PeerRequest,
        tier: ReadTier,
    ) -> Result<Served, NotTaken> {
        let view = self.view.load();
        let view = view.as_deref();
        if view.is_none() && !self.is_alone() {
            return Ok(refused());
        }
        match asked {
            PeerRequest::Key(asked) => self.serve_key(view, now, asked, tier),
            PeerRequest::Group(asked) => self.serve_group(view, now, asked, tier),
            // Hundreds of partitions are sought: too long for a thread that serves others.
            PeerRequest::Range(_) if tier == ReadTier::Memory => Err(Error::WouldBlock.into()),
            PeerRequest::Range(asked) => {
                let part = self.serve_range(view, now, asked)?;
                Ok(Served::Reply(PeerReply::Range(part)))
            }
            PeerRequest::Keep(keep) => self.keep(now, keep),
        }
    }

    fn keep(&self, now: UnixMillis, asked: &Keep) -> Result<Served, NotTaken> {
        let Keep {
            target,
            partition,
            minter,
            ..
        } = *asked;
        if partition.index() >= self.store.ring().partitions().get() as usize {
            return Ok(refused());
        }
        // INVARIANT hints-3. The view may have changed since. And whoever leaves would take it along.
        let me = self.identity.node;
        let is_gone = || {
            let view = self.view.load();
            view.as_deref().is_none_or(|view| {
                let stays = view.node(me).map(|node| node.state) == Some(NodeState::Joined);
                let mut replicas = view.replicas(partition).nodes().iter();
                !stays || replicas.all(|&node| view.incarnation(partition, node) != Some(minter))
            })
        };
        let pile = Pile { target, partition };
        let kept = self.hints.keep(pile, &asked.request, now, is_gone)?;
        Ok(match kept {
            Some(ticket) => Served::Persisting(ticket, PeerReply::Kept),
            None => refused(),
        })
    }

    fn serve_key(
        &self,
        view: Option<&View>,
        now: UnixMillis,
        asked: &KeyRequest,
        tier: ReadTier,
    ) -> Result<Served, NotTaken> {
        check_key(&asked.key)?;
        if let ReplicaRequest::Mint { payload, .. } = &asked.request {
            self.check_payload(payload)?;
        }
        if let ReplicaRequest::MintSibling(draft) = &asked.request {
            self.check_len(draft.sibling.value.len())?;
        }
        let namespace = self.catalog.find_id(asked.namespace)?;
        if !is_sound(&namespace, &asked.request) {
            tracing::warn!(namespace = %asked.namespace, "another node sent what is no version: refused");
            return Ok(refused());
        }
        let partition = self.store.partition(&namespace, &asked.key);
        let role = match asked.request {
            ReplicaRequest::Mint { .. } => Role::Minter,
            ReplicaRequest::MintSibling(_) => Role::Owner,
            ReplicaRequest::Store { .. } => Role::Holder,
            ReplicaRequest::Read => Role::Reader,
        };
        self.fence(view, partition, asked.epoch, role)?;
        match &asked.request {
            ReplicaRequest::Mint {
                payload,
                above,
                limit,
            } => {
                let write = write_of(partition, &asked.key, payload);
                let times = (*above, *limit);
                self.mint(&namespace, &[write], asked.epoch, times, now, tier)
            }
            ReplicaRequest::MintSibling(draft) => {
                let at = (partition, &asked.key[..]);
                let store = &self.store;
                let drafted = store.mint_sibling(&namespace, at, draft, asked.epoch, now, tier)?;
                Ok(match drafted {
                    Drafted::Behind(ticket) => Served::Behind(ticket),
                    Drafted::Known(version, object) => {
                        let object = object.to_vec().into();
                        Served::Reply(PeerReply::MintedSibling { version, object })
                    }
                    Drafted::Minted(ticket, version, object) => {
                        let object = object.to_vec().into();
                        Served::Persisting(ticket, PeerReply::MintedSibling { version, object })
                    }
                })
            }
            ReplicaRequest::Store { record, deadline } => {
                let arrival = Arrival::new(partition, &asked.key, record, *deadline)
                    .map_err(|cause| NodeError::DamagedRecord { partition, cause })?;
                self.store_arrivals(&namespace, &[arrival], asked.epoch, now, tier)
            }
            ReplicaRequest::Read => {
                let id = namespace.id();
                let found = self.store.record(id, partition, &asked.key, tier)?;
                if found.is_none() {
                    self.check_still_held(partition)?;
                }
                let found = found.map(|found| Found {
                    record: Bytes::from_owner(found.value),
                    deadline: found.deadline,
                });
                Ok(Served::Reply(PeerReply::Found(found)))
            }
        }
    }

    /// Behind a read: a node that has let go of the partition since the fence has found nothing of what is there.
    pub(crate) fn check_still_held(&self, partition: PartitionId) -> Result<(), NotTaken> {
        let view = self.view.load();
        match view.as_deref().map(|view| view.replicas(partition)) {
            Some(replicas) if !replicas.contains(self.identity.node) => {
                Err(NotTaken::Fenced(replicas.epoch()))
            }
            _ => Ok(()),
        }
    }

    fn serve_group(
        &self,
        view: Option<&View>,
        now: UnixMillis,
        asked: &GroupRequest,
        tier: ReadTier,
    ) -> Result<Served, NotTaken> {
        let GroupRequest {
            epoch,
            partition,
            ref writes,
            ..
        } = *asked;
        let namespace = self.catalog.find_id(asked.namespace)?;
        if writes.is_empty() || namespace.policy().conflicts.keeps_siblings() {
            return Ok(refused());
        }
        for (key, payload) in writes.iter() {
            check_key(key)?;
            if self.store.partition(&namespace, key) != partition {
                return Ok(refused());
            }
            if let WriteGroup::Mint { .. } = asked.request {
                self.check_payload(payload)?;
            }
        }
        let role = match asked.request {
            WriteGroup::Mint { .. } => Role::Minter,
            WriteGroup::Store { .. } => Role::Holder,
        };
        self.fence(view, partition, epoch, role)?;
        match asked.request {
            WriteGroup::Mint { above, limit } => {
                let writes = writes.iter();
                let writes = writes.map(|(key, payload)| write_of(partition, key, payload));
                let writes: Vec<_> = writes.collect();
                self.mint(&namespace, &writes, epoch, (above, limit), now, tier)
            }
            WriteGroup::Store { last } => {
                let Some(records) = records(last, writes) else {
                    return Ok(refused());
                };
                let arrivals = writes.iter().zip(&records);
                let arrivals = arrivals.map(|((key, payload), record)| {
                    Arrival::new(partition, key, record, payload.deadline())
                });
                let arrivals = arrivals.collect::<Result<Vec<_>, _>>();
                let arrivals =
                    arrivals.map_err(|cause| NodeError::DamagedRecord { partition, cause })?;
                self.store_arrivals(&namespace, &arrivals, epoch, now, tier)
            }
        }
    }

    fn mint(
        &self,
        namespace: &Namespace,
        writes: &[Write<'_>],
        epoch: Epoch,
        times: (Hlc, Hlc),
        now: UnixMillis,
        tier: ReadTier,
    ) -> Result<Served, NotTaken> {
        // INVARIANT clocks-1.
        if self.store.lead().is_too_long(self.store.own_time()) {
            // Of no limit that anybody would raise: another mints.
            return Err(NotTaken::AboveLimit(Hlc::from_bits(u64::MAX)));
        }
        let (ticket, last) = self
            .store
            .mint(namespace, writes, epoch, times, now, tier)?;
        Ok(Served::Persisting(ticket, PeerReply::Minted(last)))
    }

    /// Holds what a node asks to what a client's request is held to: nobody vouches for it. What was minted
    /// elsewhere is taken up to what the engine takes, or a limit that was lowered would part replicas.
    fn check_payload(&self, payload: &Payload) -> Result<(), NodeError> {
        let Payload::Put {
            value,
            content_type,
            ..
        } = payload
        else {
            return Ok(());
        };
        check_content_type(content_type)?;
        self.check_len(value.len())
    }

    fn check_len(&self, len: usize) -> Result<(), NodeError> {
        let limit = self.limits.value_len_max;
        match len > limit {
            true => Err(NodeError::ValueTooLarge { len, limit }),
            false => Ok(()),
        }
    }

    fn store_arrivals(
        &self,
        namespace: &Namespace,
        arrivals: &[Arrival<'_>],
        epoch: Epoch,
        now: UnixMillis,
        tier: ReadTier,
    ) -> Result<Served, NotTaken> {
        let store = &self.store;
        let arrived = match arrivals {
            &[one] if namespace.policy().conflicts.keeps_siblings() => {
                store.store_object(namespace, one, epoch, now, tier)?
            }
            _ => store.store(namespace, arrivals, epoch, now, tier)?,
        };
        Ok(match arrived {
            Arrived::Stored(ticket, answer) => {
                Served::Persisting(ticket, PeerReply::Stored(answer))
            }
            Arrived::Behind(ticket) => Served::Behind(ticket),
        })
    }

    /// Refuses what this replica does not do, by a view that may be behind the partition: what changes anything is fenced
    /// again under its lock (`serve-1`).
    pub(super) fn fence(
        &self,
        view: Option<&View>,
        partition: PartitionId,
        epoch: Epoch,
        role: Role,
    ) -> Result<(), NotTaken> {
        // Without one it is alone, and has all parts.
        let Some(replicas) = view.map(|view| view.replicas(partition)) else {
            return Ok(());
        };
        let here = replicas.epoch();
        if epoch < here && !is_planted(Plant::FenceIgnored) {
            sometimes!(Fenced);
            return Err(NotTaken::Fenced(here));
        }
        let is_early = epoch > here;
        let me = self.identity.node;
        let may = match role {
            // Any other will do.
            Role::Minter => !is_early && replicas.minters().as_slice().contains(&me),
            Role::Owner | Role::Reader if is_early => return Err(NotTaken::Ahead),
            Role::Owner => {
                let (whole, rebuilding) = (replicas.minters(), replicas.rebuilding());
                let mut owners = whole.as_slice().iter().chain(rebuilding.as_slice());
                owners.any(|&owner| owner == me)
            }
            // Whoever asks knows of a later epoch: he may know that this is a replica.
            Role::Holder => is_early || replicas.contains(me),
            Role::Reader => replicas.readers().as_slice().contains(&me),
        };
        if may { Ok(()) } else { Err(NotTaken::NoPart) }
    }
}

/// Whether what is to be stored is a version: it comes from another node, which may be wrong.
fn is_sound(namespace: &Namespace, request: &ReplicaRequest) -> bool {
    let keeps_siblings = namespace.policy().conflicts.keeps_siblings();
    match request {
        ReplicaRequest::Store {
            record, deadline, ..
        } => is_stored(namespace, record, *deadline),
        ReplicaRequest::Mint { .. } => !keeps_siblings,
        ReplicaRequest::MintSibling(draft) => {
            let counts = namespace.policy().conflicts.counts();
            let is_put = draft.sibling.kind == Kind::Live;
            keeps_siblings
                && (!is_put || !counts)
                && (draft.sibling.kind != Kind::Counted || counts)
        }
        ReplicaRequest::Read => true,
    }
}

/// What a group is stored as. `None`: not all of it are versions.
fn records(last: Version, writes: &[(Bytes, Payload)]) -> Option<Vec<Bytes>> {
    let record = |((_, payload), version): (&(Bytes, Payload), Version)| {
        let record = payload.record(version);
        is_version(&record, payload.deadline()).then_some(record)
    };
    let versions = in_group(last, writes.len());
    writes.iter().zip(versions).map(record).collect()
}

fn refused() -> Served {
    Served::Reply(PeerReply::Failed(Failure::Refused))
}

fn write_of<'a>(partition: PartitionId, key: &'a [u8], payload: &'a Payload) -> Write<'a> {
    let change = match payload {
        Payload::Put {
            value,
            content_type,
            deadline,
        } => Change::Put {
            value,
            content_type,
            deadline: *deadline,
        },
        Payload::Delete => Change::Delete,
    };
    Write {
        partition,
        key,
        change,
        context: Hlc::ZERO,
    }
}

pub(super) fn why(not_taken: &NotTaken) -> Failure {
    match not_taken {
        NotTaken::AboveLimit(time) => Failure::AboveLimit(*time),
        NotTaken::KeyAhead(time) => Failure::KeyAhead(*time),
        NotTaken::Fenced(epoch) => Failure::Fenced(*epoch),
        NotTaken::TooManyVersions => Failure::TooManyVersions,
        NotTaken::Overflow => Failure::Overflow,
        NotTaken::Node(error) => failure(error),
        NotTaken::Skew(skew) => {
            tracing::warn!(%skew, "a write of another node is refused: set its clock right, or this one's");
            Failure::Refused
        }
        _ => Failure::Refused,
    }
}

fn failure(error: &NodeError) -> Failure {
    match error {
        NodeError::Engine(error) if error.is_disk_full() => Failure::DiskFull,
        NodeError::Engine(Error::Stalled | Error::Blocked { .. }) => Failure::Overloaded,
        error if error.outcome() == Outcome::NotApplied => Failure::Refused,
        _ => Failure::DiskFailed,
    }
}
