//! The switch that injects a bug into one instance of a state machine.
//!
//! Each protocol lists its bugs in an `injected_bugs` module, and its tests must detect all of
//! them. Without the `plant` feature, the switch has no size and every check is compiled out.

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
}

#[cfg(not(feature = "plant"))]
impl<Bug: Copy> Injected<Bug> {
    #[inline]
    #[allow(clippy::unused_self)] // same signature as with the feature
    pub(crate) const fn has(self, _bug: Bug) -> bool {
        false
    }
}
