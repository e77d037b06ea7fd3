//! The five health states of a member, and the legal transitions between them.
//!
//! ```text
//!           ┌────────────────────────────┐
//!           ▼                            │
//!        healthy ◀──▶ suspicious ──▶ down        found by each node for itself, reversible
//!           │             │          │ ▲
//! ──────────┼─────────────┼──────────┼─┼───────────────────────────────────────────────
//!           └─────────────┴──▶ permanently failed    committed
//!           any  ──▶  removed
//! ```

use core::fmt;
use core::time::Duration;

use ringwood_types::NodeId;

/// The health state of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum State {
    /// The member responds, or has been unresponsive only briefly.
    Healthy,
    /// The member has been unresponsive for the suspicion threshold.
    Suspicious,
    /// The member has been unresponsive for the down threshold. Requests do not wait for it.
    Down,
    /// The cluster has committed that the member will not return. Its data is re-replicated.
    PermanentlyFailed,
    /// The node has been removed. This is final, because ids are never reused.
    Removed,
}

impl State {
    /// All states, in the order in which a failing node passes through them.
    pub const ALL: [Self; 5] = [
        Self::Healthy,
        Self::Suspicious,
        Self::Down,
        Self::PermanentlyFailed,
        Self::Removed,
    ];

    /// Returns the name used in tables and metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Suspicious => "suspicious",
            Self::Down => "down",
            Self::PermanentlyFailed => "permanently_failed",
            Self::Removed => "removed",
        }
    }

    /// Returns whether each node determines this state locally, without consensus.
    #[must_use]
    pub const fn is_local(self) -> bool {
        matches!(self, Self::Healthy | Self::Suspicious | Self::Down)
    }

    /// Returns whether the transition to `next` is legal.
    #[must_use]
    pub const fn may_become(self, next: Self) -> bool {
        match (self, next) {
            (Self::Healthy, Self::Suspicious)
            | (Self::Suspicious, Self::Healthy | Self::Down)
            | (Self::Down, Self::Healthy)
            // Committed states override any local state. A revoked permanent failure returns to
            // down.
            | (Self::PermanentlyFailed, Self::Down) => true,
            (Self::Removed, _) | (Self::PermanentlyFailed, Self::PermanentlyFailed) => false,
            (_, Self::PermanentlyFailed | Self::Removed) => true,
            _ => false,
        }
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// The reason why a member is in its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum StateReason {
    /// The initial state: no failure has been reported.
    Member,
    /// The member does not respond to probes.
    Silent {
        /// The duration of the silence, as far as this node knows.
        silent_for: Duration,
        /// The first reporter known to this node.
        reporter: NodeId,
        /// The number of reporters.
        reporters: usize,
    },
    /// It answered a probe of this node.
    Answered,
    /// The member refuted a report that it was unresponsive.
    Refuted,
    /// Its process was started again.
    Restarted {
        /// The start count of the new process.
        generation: u64,
    },
    /// The metadata group committed the state.
    Committed,
    /// The metadata group revoked the permanent failure.
    TakenBack,
}

impl fmt::Display for StateReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Member => f.write_str("no failure reported"),
            Self::Silent {
                silent_for,
                reporter,
                reporters,
            } => {
                let seconds = silent_for.as_secs_f64();
                write!(
                    f,
                    "unresponsive for {seconds:.1} s, reported by node {reporter}"
                )?;
                match reporters {
                    0 | 1 => Ok(()),
                    2 => f.write_str(" and another"),
                    more => write!(f, " and {} others", more - 1),
                }
            }
            Self::Answered => f.write_str("responded to a probe"),
            Self::Refuted => f.write_str("refuted a report that it was unresponsive"),
            Self::Restarted { generation } => {
                write!(f, "restarted (generation {generation})")
            }
            Self::Committed => f.write_str("committed by the metadata group"),
            Self::TakenBack => f.write_str("the metadata group revoked its permanent failure"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;
    use alloc::vec::Vec;

    #[test]
    fn member_1_only_the_listed_transitions_are_legal() {
        let edges: Vec<_> = State::ALL
            .into_iter()
            .flat_map(|from| State::ALL.map(|to| (from, to)))
            .filter(|(from, to)| from.may_become(*to))
            .map(|(from, to)| [from.name(), to.name()])
            .collect();
        assert_eq!(
            edges,
            [
                ["healthy", "suspicious"],
                ["healthy", "permanently_failed"],
                ["healthy", "removed"],
                ["suspicious", "healthy"],
                ["suspicious", "down"],
                ["suspicious", "permanently_failed"],
                ["suspicious", "removed"],
                ["down", "healthy"],
                ["down", "permanently_failed"],
                ["down", "removed"],
                ["permanently_failed", "down"],
                ["permanently_failed", "removed"],
            ]
        );
        let local = State::ALL.map(State::is_local);
        assert_eq!(local, [true, true, true, false, false]);
    }

    #[test]
    fn silence_is_displayed_with_its_reporters() {
        let why = |reporters| StateReason::Silent {
            silent_for: Duration::from_millis(5250),
            reporter: NodeId::new(2),
            reporters,
        };
        assert_eq!(
            why(1).to_string(),
            "unresponsive for 5.2 s, reported by node 0000000000000002"
        );
        assert_eq!(
            why(3).to_string(),
            "unresponsive for 5.2 s, reported by node 0000000000000002 and 2 others"
        );
    }
}
