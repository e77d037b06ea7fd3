//! The list of replicas that acknowledged a request, as reported to the client.

use std::borrow::Cow;
use std::cell::RefCell;
use std::sync::Arc;

use ringwood_types::NodeId;

thread_local! {
    /// Recent lists, by a hash of their node ids. Most requests have the same few responders.
    static RECENT: RefCell<[Option<Arc<Acks>>; 256]> = const { RefCell::new([const { None }; 256]) };
}

/// The replicas that answered a request, and the size of the replica set.
///
/// The default value stands for a sole replica and needs no allocation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaAcks(Option<Arc<Acks>>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Acks {
    names: Vec<String>,
    joined_names: String,
    of: usize,
    /// The number of hints that fallback nodes stored for replicas that did not answer.
    hints: usize,
}

impl ReplicaAcks {
    /// Records that the named nodes answered, out of `of` replicas.
    pub(crate) fn new(names: Vec<String>, of: usize) -> Self {
        Self(Some(Arc::new(Acks {
            joined_names: names.join(","),
            names,
            of,
            hints: 0,
        })))
    }

    /// Like [`Self::new`], but allocates nothing if this thread has recently built an equal list.
    pub(crate) fn of_nodes<'a>(
        nodes: &[NodeId],
        of: usize,
        name: impl Fn(NodeId) -> Cow<'a, str>,
    ) -> Self {
        let mix =
            |hash: u64, node: &NodeId| (hash ^ node.get()).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let index = usize::from(nodes.iter().fold(0, mix).to_be_bytes()[0]);
        let names = || nodes.iter().map(|&node| name(node));
        RECENT.with_borrow_mut(|recent| {
            let is_equal = |acks: &Arc<Acks>| {
                acks.of == of && names().eq(acks.names.iter().map(String::as_str))
            };
            if !recent[index].as_ref().is_some_and(is_equal) {
                recent[index] = Self::new(names().map(Cow::into_owned).collect(), of).0;
            }
            Self(recent[index].clone())
        })
    }

    /// Adds the number of hints that counted towards a sloppy quorum.
    pub(crate) fn with_hints(mut self, hints: usize) -> Self {
        if let Some(acks) = self.0.as_mut().filter(|acks| acks.hints != hints) {
            Arc::make_mut(acks).hints = hints;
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

    /// Returns the [names](Self::names), separated by commas.
    #[must_use]
    pub fn joined_names(&self) -> Option<&str> {
        self.0.as_ref().map(|acks| &*acks.joined_names)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reused_list_has_the_current_names_and_counts() {
        let acks =
            |name: &'static str, of| ReplicaAcks::of_nodes(&[NodeId::new(1)], of, |_| name.into());
        assert_eq!(acks("old", 3).with_hints(1).hints(), 1);
        for (name, of) in [("old", 3), ("new", 3), ("new", 4)] {
            assert_eq!(acks(name, of), ReplicaAcks::new(vec![name.to_owned()], of));
        }
    }
}
