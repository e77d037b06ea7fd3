//! The switch that injects a bug into one instance of a state machine.
//!
//! Each protocol lists its bugs in an `injected_bugs` module, and its tests must detect all of
//! them. Without the `plant` feature, the switch has no size and every check is compiled out.

/// Asserts a named invariant in debug builds, unless `$injected` holds a bug. The tests must detect
/// an injected bug without assertions, because release builds have none.
macro_rules! invariant {
    ($injected:expr, $holds:expr, $($message:tt)+) => {
        debug_assert!($injected.has_any() || $holds, $($message)+)
    };
}
pub(crate) use invariant;

/// The bug injected into one instance, if any.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Injected<Bug>(Slot<Bug>);

#[cfg(feature = "plant")]
type Slot<Bug> = Option<Bug>;
#[cfg(not(feature = "plant"))]
type Slot<Bug> = core::marker::PhantomData<Bug>;

impl<Bug> Default for Injected<Bug> {
    fn default() -> Self {
        Self(Slot::default())
    }
}

#[cfg(feature = "plant")]
impl<Bug: Copy + PartialEq> Injected<Bug> {
    pub(crate) const fn new(bug: Bug) -> Self {
        Self(Some(bug))
    }

    pub(crate) fn has(self, bug: Bug) -> bool {
        self.0 == Some(bug)
    }

    pub(crate) const fn has_any(self) -> bool {
        self.0.is_some()
    }
}

#[cfg(not(feature = "plant"))]
impl<Bug: Copy> Injected<Bug> {
    #[inline]
    #[allow(clippy::unused_self)] // same signature as with the feature
    pub(crate) const fn has(self, _bug: Bug) -> bool {
        false
    }

    #[allow(clippy::unused_self)] // same signature as with the feature
    pub(crate) const fn has_any(self) -> bool {
        false
    }
}
