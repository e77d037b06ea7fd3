//! [`Kind`]: what a namespace stores under a key, according to its `conflicts` policy.
//!
//! A scan shows a counter and an element of a set like a plain value. An export therefore writes the
//! policy beside each of them, so that an import can tell whether its namespace keeps their meaning.

/// What a namespace stores under a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// One value. A strong namespace also has collections.
    Values,
    Siblings,
    Counters,
    Sets,
}

impl Kind {
    pub(super) fn of(conflicts: &str) -> Self {
        match conflicts {
            "siblings" => Self::Siblings,
            "pn-counter" | "g-counter" => Self::Counters,
            "or-set" | "g-set" => Self::Sets,
            _ => Self::Values,
        }
    }

    /// Interprets the optional field or column `conflicts` of an imported item.
    ///
    /// # Errors
    /// If it names no policy of counters or sets.
    pub(super) fn of_item(conflicts: Option<&str>) -> Result<Self, &'static str> {
        match conflicts.map(Self::of) {
            None => Ok(Self::Values),
            Some(kind) if kind.is_counters_or_sets() => Ok(kind),
            Some(_) => Err("`conflicts` must be pn-counter, g-counter, or-set or g-set"),
        }
    }

    pub(super) const fn is_counters_or_sets(self) -> bool {
        matches!(self, Self::Counters | Self::Sets)
    }
}
