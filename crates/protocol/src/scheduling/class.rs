//! The four classes of work, the sizes that make a request bulk, and its cost.

use ringwood_types::NamespaceId;

/// The class of a piece of work. Later classes give way to earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Class {
    /// Heartbeats, votes, keep-alives and health checks. They never queue.
    Liveness,
    /// Requests for a few small keys.
    Short,
    /// Scans, large values, and large batches and commands.
    Bulk,
    /// Compaction, repair, scrubs, rebuilds, backups and restores.
    Background,
}

impl Class {
    /// All classes, the most urgent first.
    pub const ALL: [Self; 4] = [Self::Liveness, Self::Short, Self::Bulk, Self::Background];
    /// The maximum number of keys of a short request.
    pub const SHORT_KEYS_MAX: usize = 128;
    /// The maximum size of a short request, in bytes.
    pub const SHORT_LEN_MAX: usize = 128 << 10;

    /// Returns the class of a client's request for `keys` keys that carries `len` bytes.
    #[inline]
    #[must_use]
    pub const fn of_request(keys: usize, len: usize) -> Self {
        match keys <= Self::SHORT_KEYS_MAX && len <= Self::SHORT_LEN_MAX {
            true => Self::Short,
            false => Self::Bulk,
        }
    }

    /// Returns the name in metrics and logs.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Liveness => "liveness",
            Self::Short => "short",
            Self::Bulk => "bulk",
            Self::Background => "background",
        }
    }
}

/// A request, or one slice of a longer job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Work {
    pub(super) class: Class,
    pub(super) namespace: NamespaceId,
    /// A request for one small key costs 1.
    pub(super) cost: u32,
    pub(super) is_for_peer: bool,
}

impl Work {
    /// The cost of the smallest bulk request. No work takes more of a window than this.
    pub(super) const SLICE_COST: u32 = 32;
    pub(super) const BYTES_PER_COST: usize = 4096;

    /// Work that never waits.
    pub const LIVENESS: Self = Self {
        class: Class::Liveness,
        ..Self::BACKGROUND
    };

    /// One slice of a background job. All jobs share one queue.
    pub const BACKGROUND: Self = Self {
        class: Class::Background,
        namespace: NamespaceId::MAX,
        cost: Self::SLICE_COST,
        is_for_peer: false,
    };

    /// A background job's request for one small key.
    pub const BACKGROUND_KEY: Self = Self {
        cost: 1,
        ..Self::BACKGROUND
    };

    /// Describes a client's request for `keys` keys that carries `len` bytes.
    #[inline]
    #[must_use]
    pub fn request(namespace: NamespaceId, keys: usize, len: usize) -> Self {
        Self {
            class: Class::of_request(keys, len),
            namespace,
            cost: u32::try_from(1 + keys / 4 + len / Self::BYTES_PER_COST).unwrap_or(u32::MAX),
            is_for_peer: false,
        }
    }

    /// Describes bulk work of unknown size.
    #[must_use]
    pub const fn bulk(namespace: NamespaceId) -> Self {
        Self {
            class: Class::Bulk,
            namespace,
            ..Self::BACKGROUND
        }
    }

    /// Marks work that the scheduler of another node has already started.
    #[must_use]
    pub const fn for_peer(self) -> Self {
        Self {
            is_for_peer: true,
            ..self
        }
    }

    /// Returns the class.
    #[inline]
    #[must_use]
    pub const fn class(self) -> Class {
        self.class
    }

    /// Returns the namespace that is charged for the work.
    #[inline]
    #[must_use]
    pub const fn namespace(self) -> NamespaceId {
        self.namespace
    }

    /// Returns the part of a window that the work takes.
    pub(super) fn weight(self) -> u32 {
        self.cost.min(Self::SLICE_COST)
    }
}
