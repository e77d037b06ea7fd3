//! The list of replicas that acknowledged a request, as reported to the client.

use std::sync::Arc;

/// The replicas that answered a request, and the size of the replica set.
///
/// The default value stands for a sole replica and needs no allocation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaAcks(Option<Arc<Acks>>);

#[derive(Debug, PartialEq, Eq)]
struct Acks {
    names: Vec<String>,
    of: usize,
    /// The number of hints that fallback nodes stored for replicas that did not answer.
    hints: usize,
}

impl ReplicaAcks {
    /// Records that the named nodes answered, out of `of` replicas.
    pub(crate) fn new(names: Vec<String>, of: usize) -> Self {
        let hints = 0;
        Self(Some(Arc::new(Acks { names, of, hints })))
    }

    /// Adds the number of hints that counted towards a sloppy quorum.
    pub(crate) fn with_hints(mut self, hints: usize) -> Self {
        if let Some(acks) = self.0.as_mut().and_then(Arc::get_mut) {
            acks.hints = hints;
        }
        self
    }

    /// Returns the number of hints that counted towards the quorum in place of replicas.
    #[must_use]
    pub fn hints(&self) -> usize {
        self.0.as_ref().map_or(0, |acks| acks.hints)
    }

    /// Returns the names of the replicas that answered, or `None` if this node is the sole replica.
    #[must_use]
    pub fn names(&self) -> Option<&[String]> {
        self.0.as_ref().map(|acks| &acks.names[..])
    }

    /// Returns the number of replicas that answered and the total number of replicas.
    #[must_use]
    pub fn counts(&self) -> (usize, usize) {
        match &self.0 {
            Some(acks) => (acks.names.len(), acks.of),
            None => (1, 1),
        }
    }
}
