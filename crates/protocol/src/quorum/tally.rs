//! Quorum arithmetic: turns a consistency level into the required responses of a [`ReplicaSet`].
//!
//! # Invariants
//! - `quorum-1`: if R + W > N, a durable write intersects every R responses from the read set of
//!   its own move stage, the previous stage and the next stage.
//! - `quorum-2`: rebuilding replicas never count for reads. Pending replicas count for reads only
//!   once the new set is the read set. Both count for durability.
//! - `quorum-3`: a request at a local level contacts and counts only the replicas of one region.
//! - `quorum-4`: a durable write at `each-quorum` intersects every local read quorum of every
//!   region, including a region that is still filling.
//!
//! The functions here expect a set that was narrowed for the level, by
//! [`ReplicaTargets::for_read`](super::ReplicaTargets::for_read) or
//! [`for_write`](super::ReplicaTargets::for_write).

mod need;

use super::replicas::{Members, RegionId, ReplicaSet};
use need::Need;

/// A consistency level: the number of replicas that must respond.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Level {
    /// One replica in the local region.
    One,
    /// A majority of the replicas in the local region.
    Quorum,
    /// A majority of the replicas in every region. With one region it equals `Quorum`.
    EachQuorum,
    /// All replicas of all regions.
    All,
    /// A fixed number of replicas in the local region, independent of the replication factor.
    Exactly(u8),
}

impl Level {
    /// Returns whether the level needs responses from every region. The other levels are *local*.
    #[must_use]
    pub const fn spans_regions(self) -> bool {
        matches!(self, Self::EachQuorum | Self::All)
    }

    /// Returns the required number of responses from `replicas` replicas of one region.
    ///
    /// # Errors
    /// [`Impossible`] if the level asks for zero replicas or for more than exist.
    pub fn of(self, replicas: usize) -> Result<usize, Impossible> {
        match self {
            Self::One => Ok(1),
            Self::Quorum | Self::EachQuorum => Ok(replicas / 2 + 1),
            Self::All => Ok(replicas),
            Self::Exactly(0) => Err(Impossible::None),
            Self::Exactly(asked) if usize::from(asked) > replicas => {
                Err(Impossible::MoreThanReplicas {
                    asked: asked.into(),
                    replicas,
                })
            }
            Self::Exactly(asked) => Ok(asked.into()),
        }
    }
}

/// The replica set cannot satisfy a consistency level. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum Impossible {
    /// The level asks for zero replicas.
    #[error("at least one replica must be requested")]
    None,
    /// The level asks for more replicas than exist.
    #[error("{asked} replicas requested, but the partition has {replicas}")]
    MoreThanReplicas {
        /// The requested number.
        asked: usize,
        /// The size of the replica set.
        replicas: usize,
    },
    /// Enough replicas exist, but some are rebuilding and cannot be read.
    #[error(
        "{needed} readable replicas are needed, but only {readable} are in sync; \
         the others are rebuilding"
    )]
    MoreThanReadable {
        /// The required number of responses.
        needed: usize,
        /// The number of readable replicas.
        readable: usize,
    },
}

/// The acknowledgements that a write requires (rules 5 and 17).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct WriteQuorum {
    /// Durable copies required in the replica set before a move.
    old: Need,
    /// Durable copies required in the replica set after a move.
    new: Need,
    /// `Held` responses required from the read set. None are required without an order check.
    held: Need,
}

impl WriteQuorum {
    /// Computes the quorum for the level `durable`. If `order` is set, that many replicas of the
    /// read set must also confirm that they had no later version.
    ///
    /// # Errors
    /// [`Impossible`].
    pub fn of(
        replicas: &ReplicaSet,
        durable: Level,
        order: Option<Level>,
    ) -> Result<Self, Impossible> {
        let held = order.map(|order| Need::of_readable(replicas, order));
        // INVARIANT quorum-4: both groups include the replicas of a filling region.
        Ok(Self {
            old: Need::of(replicas, replicas.old(), durable)?,
            new: Need::of(replicas, replicas.new_set(), durable)?,
            held: held.transpose()?.unwrap_or_default(),
        })
    }

    /// Computes the quorum that a read repair needs to intersect every later read at `level`. For
    /// a level above a quorum, it also intersects every later quorum read.
    ///
    /// # Errors
    /// [`Impossible`].
    pub fn met_by(replicas: &ReplicaSet, level: Level) -> Result<Self, Impossible> {
        if replicas.spans_regions() && level.spans_regions() {
            return Self::of(replicas, Level::EachQuorum, None);
        }
        let rest = |group: Members| {
            let group = group.without(replicas.filling_members());
            let majority = Level::Quorum.of(group.len())?;
            // During a move, a fixed level may exceed the set that is not being read.
            let readers = level.of(group.len().max(replicas.read_set_len()))?;
            Ok(Need {
                total: group.len() + 1 - readers.min(majority),
                each: None,
                group,
            })
        };
        Ok(Self {
            old: rest(replicas.old())?,
            new: rest(replicas.new_set())?,
            held: Need::default(),
        })
    }

    /// Returns the larger of the copy counts required in the old and the new set.
    #[must_use]
    pub const fn copies(&self) -> usize {
        if self.old.total > self.new.total {
            self.old.total
        } else {
            self.new.total
        }
    }

    /// Returns the number of `Held` responses required from the read set.
    #[must_use]
    pub const fn held(&self) -> usize {
        self.held.total
    }

    /// Returns whether `copies` form a quorum in both the old and the new set.
    #[must_use]
    #[inline]
    pub fn is_durable(&self, replicas: &ReplicaSet, copies: Members) -> bool {
        self.old.is_met(replicas, copies) && self.new.is_met(replicas, copies)
    }

    /// Returns whether enough readable replicas are in `held` to pass the order check.
    #[must_use]
    #[inline]
    pub fn is_ordered(&self, replicas: &ReplicaSet, held: Members) -> bool {
        self.held.is_met(replicas, held.and(replicas.readable()))
    }

    /// Returns the regions in which `copies` are too few. It is empty unless the write spans
    /// regions.
    pub fn short_regions(
        &self,
        replicas: &ReplicaSet,
        copies: Members,
    ) -> impl Iterator<Item = RegionId> {
        replicas.regions().filter(move |&region| {
            self.old.is_short(replicas, region, copies)
                || self.new.is_short(replicas, region, copies)
                || (self.held).is_short(replicas, region, copies.and(replicas.readable()))
        })
    }
}

/// The responses that a read requires.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct ReadQuorum {
    answers: Need,
}

impl ReadQuorum {
    /// Computes the quorum for a read at `level`.
    ///
    /// # Errors
    /// [`Impossible`].
    pub fn of(replicas: &ReplicaSet, level: Level) -> Result<Self, Impossible> {
        let answers = Need::of_readable(replicas, level)?;
        Ok(Self { answers })
    }

    /// Returns the number of responses required from the read set.
    #[must_use]
    pub const fn answers(&self) -> usize {
        self.answers.total
    }

    /// Returns whether the replicas in `answered` form a quorum.
    #[must_use]
    #[inline]
    pub fn is_met(&self, replicas: &ReplicaSet, answered: Members) -> bool {
        (self.answers).is_met(replicas, answered.and(replicas.readable()))
    }

    /// Returns the regions in which the replicas in `answered` are too few. It is empty unless the
    /// read spans regions.
    pub fn short_regions(
        &self,
        replicas: &ReplicaSet,
        answered: Members,
    ) -> impl Iterator<Item = RegionId> {
        let answered = answered.and(replicas.readable());
        (replicas.regions()).filter(move |&one| self.answers.is_short(replicas, one, answered))
    }

    /// Returns the replicas whose response would bring `answered` closer to a quorum, or all
    /// replicas if the read does not span regions.
    #[must_use]
    pub fn useful(&self, replicas: &ReplicaSet, answered: Members) -> Members {
        if self.answers.each.is_none() {
            return replicas.all();
        }
        let short = self.short_regions(replicas, answered);
        short.fold(Members::default(), |useful, region| {
            useful.union(replicas.members_in(region))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::replicas::{Part, Replica, Stage};
    use super::*;
    use alloc::vec;
    use alloc::vec::Vec;
    use ringwood_types::{Epoch, NodeId};

    const PARTS: [Part; 3] = [Part::Stays, Part::Leaves, Part::Joins];

    fn replica(node: usize, part: Part, rebuilding: bool) -> Replica {
        let node = NodeId::new(node as u64);
        Replica {
            node,
            part,
            rebuilding,
        }
    }

    fn stays(node: usize) -> Replica {
        replica(node, Part::Stays, false)
    }

    /// Every layout of up to five replicas, with any subset rebuilding: without a move, and with a
    /// move in which one replica leaves, one joins, or both.
    fn tables() -> Vec<(Stage, Vec<Replica>)> {
        let mut tables = Vec::new();
        for count in 1..=5_usize {
            let moves = (0..3_usize.pow(u32::try_from(count).unwrap())).map(|number| {
                let digit = |index: usize| number / 3_usize.pow(u32::try_from(index).unwrap()) % 3;
                (0..count).map(|index| PARTS[digit(index)]).collect()
            });
            let few = |parts: &Vec<Part>| {
                let count = |part| parts.iter().filter(|&&one| one == part).count();
                count(Part::Leaves) <= 1 && count(Part::Joins) <= 1
            };
            for parts in moves.filter(few) {
                for rebuilding in 0..1_u32 << count {
                    let of = |(index, &part)| replica(index, part, rebuilding & (1 << index) != 0);
                    let replicas: Vec<_> = parts.iter().enumerate().map(of).collect();
                    for stage in [Stage::Settled, Stage::WriteBoth, Stage::ReadNew] {
                        if ReplicaSet::new(Epoch::new(1), stage, &replicas).is_ok() {
                            tables.push((stage, replicas.clone()));
                        }
                    }
                }
            }
        }
        tables
    }

    fn levels(count: usize) -> Vec<Level> {
        let exact = (1..=u8::try_from(count).unwrap()).map(Level::Exactly);
        exact
            .chain([Level::One, Level::Quorum, Level::EachQuorum, Level::All])
            .collect()
    }

    /// Compares the result for every subset of responses with a literal reading of the rules.
    #[test]
    fn quorum_2_counts_match_the_rules() {
        let mut checked = 0_u64;
        for (stage, table) in tables() {
            let set = ReplicaSet::new(Epoch::new(1), stage, &table).unwrap();
            let in_old = |replica: &Replica| replica.part != Part::Joins;
            let in_new = |replica: &Replica| replica.part != Part::Leaves;
            let read = |replica: &Replica| match stage {
                Stage::ReadNew => in_new(replica),
                _ => in_old(replica),
            };
            let number = |level: Level, all: usize| match level {
                Level::One => 1,
                Level::Quorum | Level::EachQuorum => all / 2 + 1,
                Level::All => all,
                Level::Exactly(number) => usize::from(number),
            };
            let size = |of: &dyn Fn(&Replica) -> bool| table.iter().filter(|r| of(r)).count();
            for level in levels(table.len()) {
                let [old, new] = [number(level, size(&in_old)), number(level, size(&in_new))];
                let reads = number(level, size(&read));
                let whole = size(&|replica| read(replica) && !replica.rebuilding);
                let write = WriteQuorum::of(&set, level, None);
                let ordered = WriteQuorum::of(&set, level, Some(level));
                let reader = ReadQuorum::of(&set, level);
                assert_eq!(write.is_ok(), old <= size(&in_old) && new <= size(&in_new));
                assert_eq!(reader.is_ok(), reads <= whole);
                assert_eq!(ordered.is_ok(), write.is_ok() && reader.is_ok());
                for bits in 0..1_usize << table.len() {
                    let answers: Members =
                        (0..table.len()).filter(|p| bits & (1 << p) != 0).collect();
                    let count = |of: &dyn Fn(&Replica) -> bool| {
                        let some = table
                            .iter()
                            .enumerate()
                            .filter(|(p, _)| answers.contains(*p));
                        some.filter(|(_, replica)| of(replica)).count()
                    };
                    let vouching = count(&|replica| read(replica) && !replica.rebuilding);
                    if let Ok(write) = write {
                        let enough = count(&in_old) >= old && count(&in_new) >= new;
                        assert_eq!(write.is_durable(&set, answers), enough);
                    }
                    if let (Ok(reader), Ok(ordered)) = (reader, ordered) {
                        assert_eq!(reader.is_met(&set, answers), vouching >= reads);
                        assert_eq!(ordered.is_ordered(&set, answers), vouching >= reads);
                    }
                    checked += 1;
                }
            }
        }
        assert!(checked > 100_000, "{checked}");
    }

    /// The stages of a move of up to five replicas, in the order in which they are committed.
    fn history(replicas: &[Replica]) -> Vec<ReplicaSet> {
        let settled = |gone: Part| {
            let left = replicas.iter().filter(|replica| replica.part != gone);
            let left: Vec<_> = left
                .map(|one| Replica {
                    part: Part::Stays,
                    ..*one
                })
                .collect();
            ReplicaSet::new(Epoch::new(1), Stage::Settled, &left).unwrap()
        };
        let moving = |stage| ReplicaSet::new(Epoch::new(1), stage, replicas).unwrap();
        vec![
            settled(Part::Joins),
            moving(Stage::WriteBoth),
            moving(Stage::ReadNew),
            settled(Part::Leaves),
        ]
    }

    fn subsets(set: &ReplicaSet) -> impl Iterator<Item = Members> {
        let count = set.all().len();
        let of = move |bits: usize| (0..count).filter(|p| bits & (1 << p) != 0).collect();
        (0..1_usize << count).map(of)
    }

    #[test]
    #[ignore = "slow"]
    fn quorum_1_durable_writes_meet_reads_across_stages() {
        let met = |write: (&ReplicaSet, Members), read: (&ReplicaSet, Members)| {
            let read = read.0.of(read.1);
            let write = write.0.of(write.1);
            read.as_slice()
                .iter()
                .any(|node| write.as_slice().contains(node))
        };
        let mut pairs = 0_u64;
        for (_, table) in tables()
            .into_iter()
            .filter(|(stage, _)| *stage == Stage::ReadNew)
        {
            let history = history(&table);
            for (at, write_set) in history.iter().enumerate() {
                for read_set in &history[at.saturating_sub(1)..(at + 2).min(history.len())] {
                    for w in levels(table.len()) {
                        for r in levels(table.len()) {
                            let Ok(write) = WriteQuorum::of(write_set, w, None) else {
                                continue;
                            };
                            let Ok(read) = ReadQuorum::of(read_set, r) else {
                                continue;
                            };
                            // The replica set that both stages share.
                            let size = read_set.read_set().len();
                            let enough = r.of(size).unwrap() + w.of(size).unwrap_or(0) > size;
                            if !enough {
                                continue;
                            }
                            // It is enough to check the minimal quorums.
                            for copies in subsets(write_set) {
                                let smallest = write.is_durable(write_set, copies)
                                    && copies.iter().all(|one| {
                                        let fewer = copies.without([one].into_iter().collect());
                                        !write.is_durable(write_set, fewer)
                                    });
                                if !smallest {
                                    continue;
                                }
                                for answers in subsets(read_set) {
                                    if answers.len() == read.answers()
                                        && read.is_met(read_set, answers)
                                    {
                                        pairs += 1;
                                        assert!(
                                            met((write_set, copies), (read_set, answers)),
                                            "{write_set:?} {copies:?} {read_set:?} {answers:?}"
                                        );
                                    }
                                }
                            }
                        }
                    }
                }
            }
        }
        assert!(pairs > 100_000, "{pairs}");
    }

    /// Every later read intersects the repair of a monotonic read.
    #[test]
    fn durable_repair_intersects_every_later_read_quorum() {
        for (stage, table) in tables() {
            let set = ReplicaSet::new(Epoch::new(1), stage, &table).unwrap();
            for level in levels(table.len()) {
                let (Ok(read), Ok(repair)) = (
                    ReadQuorum::of(&set, level),
                    WriteQuorum::met_by(&set, level),
                ) else {
                    continue;
                };
                for copies in subsets(&set).filter(|&copies| repair.is_durable(&set, copies)) {
                    let quorum = ReadQuorum::of(&set, Level::Quorum).unwrap_or(read);
                    let is_read =
                        |&one: &Members| read.is_met(&set, one) || quorum.is_met(&set, one);
                    for answers in subsets(&set).filter(is_read) {
                        assert!(!copies.and(answers).is_empty());
                    }
                }
            }
        }
    }

    #[test]
    fn counts_during_a_move_describe_one_replica_set() {
        let (leaves, joins) = (
            replica(3, Part::Leaves, false),
            replica(4, Part::Joins, false),
        );
        let table = [stays(1), stays(2), leaves, joins];
        let set = ReplicaSet::new(Epoch::new(1), Stage::WriteBoth, &table).unwrap();
        assert_eq!(set.read_set_len(), 3);
        assert_eq!(set.coverage(&[]), (0, 3));
        assert_eq!(set.coverage(&[1, 3].map(NodeId::new)), (1, 3));
        assert_eq!(set.coverage(&[1, 4].map(NodeId::new)), (1, 3));
    }

    #[test]
    fn impossible_levels_report_the_replica_counts() {
        let table = [stays(1), stays(2), replica(3, Part::Stays, true)];
        let set = ReplicaSet::new(Epoch::new(1), Stage::Settled, &table).unwrap();
        let of = |level| ReadQuorum::of(&set, level).map(|quorum| quorum.answers());
        assert_eq!(of(Level::Quorum), Ok(2));
        let (needed, readable) = (3, 2);
        let all = Impossible::MoreThanReadable { needed, readable };
        assert_eq!(of(Level::All), Err(all));
        let (asked, replicas) = (4, 3);
        let four = Impossible::MoreThanReplicas { asked, replicas };
        assert_eq!(of(Level::Exactly(4)), Err(four));
        assert_eq!(of(Level::Exactly(0)), Err(Impossible::None));
        assert_eq!(
            alloc::format!("{four}; {all}"),
            "4 replicas requested, but the partition has 3; 3 readable replicas are needed, but \
             only 2 are in sync; the others are rebuilding"
        );
    }
}
