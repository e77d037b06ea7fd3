//! A question for a page of a partition, and its answer, byte for byte.
//!
//! # Format
//! ```text
//! Pull     partition u16 | epoch varint | source u64 | destination u64 | path u8 (1 fast, 2 full)
//!          | seen clock | after flag, [KeyAt] | length u32 | salt u64 | held bytes (u64 …)
//! Pulled   1 | PulledPage, or 2 | why not u8
//! PulledPage  source: incarnation u64, applied epoch varint | epoch varint | path u8 | destination u64
//!          | seen clock | purged clock | hybrid time u64 | Item … behind their number u32 | up to flag, [KeyAt]
//!          | bytes left flag, [varint] | same: KeyAt … behind their number u32 | bytes read varint
//! Item     KeyAt | deadline flag, [milliseconds varint] | record bytes
//! KeyAt    namespace u32 | key bytes
//! ```

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_protocol::causality::{Path, Session};
use ringwood_protocol::topology::Witness;
use ringwood_protocol::transfer::Failure;
use ringwood_types::{Clock, Epoch, Incarnation, PartitionId};
use ringwood_wire::{Encoded, Kind, Question, Reader, Writer, encoded_fields};

use super::fingerprints::Fingerprints;
use crate::storage::KeyAt;

/// A question for a page of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pull {
    /// Which.
    pub partition: PartitionId,
    /// Of the partition, as the destination has applied it.
    pub epoch: Epoch,
    /// The stint that is asked.
    pub source: Incarnation,
    /// The stint that asks.
    pub destination: Incarnation,
    /// What is wanted.
    pub path: Path,
    /// What the destination has seen.
    pub seen: Clock,
    /// Behind what.
    pub after: Option<KeyAt>,
    /// Bytes at which the page ends; the last value may go beyond.
    pub len_max: u32,
    /// What the destination holds there already.
    pub held: Fingerprints,
}

encoded_fields!(Pull {
    partition,
    epoch,
    source,
    destination,
    path,
    seen,
    after,
    len_max,
    held
});

impl Question for Pull {
    type Answer = Pulled;
    const KIND: Kind = Kind::Pull;
    const ANSWER: Kind = Kind::Pulled;
}

/// The answer.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "nearly all are pages")]
pub enum Pulled {
    /// Here it is.
    Page(PulledPage),
    /// There is none.
    Not(Failure),
}

/// What a source has of a partition, from behind where it was asked to the end of the page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PulledPage {
    /// Who speaks, and what it has applied of the topology.
    pub source: Witness,
    /// Of the partition, as the source has applied it.
    pub epoch: Epoch,
    /// What the source had seen before it read the page.
    pub session: Session,
    /// In the order of their places.
    pub items: Vec<Item>,
    /// The last key that was looked at. `None`: that was the end.
    pub up_to: Option<KeyAt>,
    /// Bytes that come behind it, where that can be guessed.
    pub left: Option<u64>,
    /// Keys that the source holds just as the destination does, in order.
    pub same: Vec<KeyAt>,
    /// Bytes that were read for it.
    pub read: u64,
}

encoded_fields!(PulledPage {
    source,
    epoch,
    session,
    items,
    up_to,
    left,
    same,
    read
});

/// A key as a source has it, a tombstone and what has expired too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// The key.
    pub place: KeyAt,
    /// When it expires.
    pub deadline: Option<UnixMillis>,
    /// As it is stored.
    pub record: Bytes,
}

impl Item {
    /// Bytes that it counts for.
    pub(super) fn len(&self) -> u64 {
        (self.place.key.len() + self.record.len()) as u64
    }
}

impl Encoded for Pulled {
    fn write(&self, to: &mut Writer) {
        match self {
            Self::Page(page) => {
                to.u8(1);
                page.write(to);
            }
            Self::Not(failure) => {
                to.u8(2);
                failure.write(to);
            }
        }
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        Some(match from.u8()? {
            1 => Self::Page(PulledPage::read(from)?),
            2 => Self::Not(Failure::read(from)?),
            _ => return None,
        })
    }
}

impl Encoded for Item {
    fn write(&self, to: &mut Writer) {
        self.place.write(to);
        self.deadline.write(to);
        to.bytes(&self.record);
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        Some(Self {
            place: KeyAt::read(from)?,
            deadline: Encoded::read(from)?,
            record: Bytes::copy_from_slice(from.bytes()?),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use ringwood_types::{Dot, Hlc, NamespaceId};

    fn bytes() -> impl Strategy<Value = Bytes> {
        proptest::collection::vec(any::<u8>(), 0..20).prop_map(Bytes::from)
    }

    fn clock() -> impl Strategy<Value = Clock> {
        let dot = (0_u64..3, 1_u64..9).prop_map(|(incarnation, counter)| Dot {
            incarnation: Incarnation::new(incarnation),
            counter,
        });
        proptest::collection::vec(dot, 0..9).prop_map(|dots| dots.into_iter().collect())
    }

    fn place() -> impl Strategy<Value = KeyAt> {
        (any::<u32>(), bytes()).prop_map(|(namespace, key)| KeyAt {
            namespace: NamespaceId::new(namespace),
            key,
        })
    }

    fn path() -> impl Strategy<Value = Path> {
        prop_oneof![Just(Path::Fast), Just(Path::Full)]
    }

    fn pull() -> impl Strategy<Value = Pull> {
        let numbers = any::<(u16, u64, u64, u64, u32)>();
        let after = proptest::option::of(place());
        (numbers, path(), clock(), after).prop_map(|(numbers, path, seen, after)| {
            let (partition, epoch, source, destination, len_max) = numbers;
            Pull {
                partition: PartitionId::new(partition),
                epoch: Epoch::new(epoch),
                source: Incarnation::new(source),
                destination: Incarnation::new(destination),
                path,
                seen,
                after,
                len_max,
                held: Fingerprints {
                    salt: epoch,
                    hashes: vec![source, destination],
                },
            }
        })
    }

    fn pulled() -> impl Strategy<Value = Pulled> {
        let item =
            (place(), any::<Option<u64>>(), bytes()).prop_map(|(place, deadline, record)| Item {
                place,
                deadline,
                record,
            });
        let items = proptest::collection::vec(item, 0..4);
        let session = (path(), clock(), clock(), any::<(u64, u64)>());
        let page = (
            any::<(u64, u64, u64)>(),
            session,
            items,
            proptest::option::of(place()),
        );
        let page = page.prop_map(|((incarnation, applied, epoch), session, items, up_to)| {
            let (path, seen, purged, (destination, hybrid)) = session;
            Pulled::Page(PulledPage {
                source: Witness {
                    incarnation: Incarnation::new(incarnation),
                    applied: Epoch::new(applied),
                },
                epoch: Epoch::new(epoch),
                session: Session {
                    path,
                    destination: Incarnation::new(destination),
                    seen,
                    purged,
                    hybrid: Hlc::from_bits(hybrid),
                },
                items,
                left: up_to.as_ref().map(|_| hybrid),
                same: up_to.iter().cloned().collect(),
                read: epoch,
                up_to,
            })
        });
        prop_oneof![9 => page, 1 => Just(Pulled::Not(Failure::Purged))]
    }

    fn there_and_back<T: Encoded + PartialEq + std::fmt::Debug>(value: &T) {
        let bytes = value.to_vec();
        assert_eq!(T::decode(&bytes).as_ref(), Ok(value));
        assert!((0..bytes.len()).all(|cut| T::decode(&bytes[..cut]).is_err()));
        assert!(T::decode(&[&bytes[..], &[0]].concat()).is_err());
    }

    proptest! {
        #[test]
        fn what_is_asked_and_answered_is_read_back(pull in pull(), pulled in pulled()) {
            there_and_back(&pull);
            there_and_back(&pulled);
        }

        #[test]
        fn any_bytes_are_read_or_refused(bytes: Vec<u8>) {
            if let Ok(pull) = Pull::decode(&bytes) {
                prop_assert_eq!(pull.to_vec(), &bytes[..]);
            }
            if let Ok(pulled) = Pulled::decode(&bytes) {
                prop_assert_eq!(pulled.to_vec(), &bytes[..]);
            }
        }
    }
}
