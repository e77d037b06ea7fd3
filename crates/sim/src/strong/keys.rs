//! The keys of the strong namespace. Each kind of key has values that reveal their own order.

use std::fmt;

use bytes::Bytes;

/// The prefix of all lists.
pub(super) const LISTS: Bytes = Bytes::from_static(b"list-");

/// A key. Its name is its kind and its number, such as `list-2`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Key {
    /// A list of request ids. A request appends its own id with a compare-and-set.
    List(u32),
    /// A counter that requests increment by one, with no condition on its value.
    Counter(u32),
    /// A list that programs keep as a collection. It is stored under one of two [`Self::Head`]s.
    Collection(u32),
    /// The head of a collection.
    Head(u32),
    /// The second name of a collection, in the routing group of the head with this number.
    Alias(u32),
    /// A key that is written once with a TTL. Its expiry or deletion counts as version 2.
    Expiring(u32),
    /// A key that is put and deleted at random, so that a condition on it can fail and later hold.
    Gate(u32),
    /// A key whose TTL outlasts the run.
    Lasting(u32),
    /// A key whose value is the time at which it was written.
    Beacon(u32),
    /// A lock.
    Lock(u32),
    /// A key that is attached to a lease.
    Leased(u32),
    /// A leased key in the routing group of the lock with this number.
    Guarded(u32),
    /// A key that is written once and soon deleted. Its first digit is its slot.
    Transient(u32),
    /// A key of the nested transactions.
    Nested(u32),
}

impl Key {
    pub(super) fn name(self) -> Bytes {
        self.to_string().into()
    }

    /// Returns the key with this name. Panics if no client uses such a name.
    pub(super) fn named(name: &[u8]) -> Self {
        let parse = || {
            let (kind, number) = str::from_utf8(name).ok()?.split_once('-')?;
            let (number, member) = number.split_once('/').unwrap_or((number, ""));
            let kind = match kind {
                "head" if member == "alias" => Self::Alias,
                "lock" if member == "guarded" => Self::Guarded,
                "list" => Self::List,
                "counter" => Self::Counter,
                "expiring" => Self::Expiring,
                "head" => Self::Head,
                "gate" => Self::Gate,
                "lasting" => Self::Lasting,
                "beacon" => Self::Beacon,
                "lock" => Self::Lock,
                "leased" => Self::Leased,
                "transient" => Self::Transient,
                "nested" => Self::Nested,
                _ => return None,
            };
            number.parse().ok().map(kind)
        };
        parse().expect("only the clients create keys")
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::List(number) => write!(f, "list-{number}"),
            Self::Counter(number) => write!(f, "counter-{number}"),
            Self::Collection(number) => write!(f, "collection-{number}"),
            Self::Head(number) => write!(f, "head-{number}"),
            Self::Alias(number) => write!(f, "head-{number}/alias"),
            Self::Guarded(number) => write!(f, "lock-{number}/guarded"),
            Self::Expiring(number) => write!(f, "expiring-{number}"),
            Self::Transient(number) => write!(f, "transient-{number}"),
            Self::Nested(number) => write!(f, "nested-{number}"),
            Self::Gate(number) => write!(f, "gate-{number}"),
            Self::Lasting(number) => write!(f, "lasting-{number}"),
            Self::Beacon(number) => write!(f, "beacon-{number}"),
            Self::Lock(number) => write!(f, "lock-{number}"),
            Self::Leased(number) => write!(f, "leased-{number}"),
        }
    }
}
