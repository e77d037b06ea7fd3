//! The four classes of work, and the sizes that make a request bulk.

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
