//! The consistency options that a client sends with its reads and writes.

use clap::ValueEnum;

/// The number of replicas that must take part in a read or a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Level {
    #[value(alias = "eventual")]
    One,
    #[value(alias = "strong")]
    Quorum,
    All,
}

impl Level {
    /// Returns the name that every release of the server accepts.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::One => "one",
            Self::Quorum => "quorum",
            Self::All => "all",
        }
    }
}

/// A client's consistency options. `None` leaves the choice to the server.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Consistency {
    pub(crate) level: Option<Level>,
    /// Whether hints count towards a write quorum. It overrides the namespace's policy.
    pub(crate) sloppy: Option<bool>,
}
