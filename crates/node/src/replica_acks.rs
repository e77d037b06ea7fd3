//! Who has answered a request.

use std::sync::Arc;

/// The replicas that have answered, of those that there are. A node that is alone names nobody.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Answered(Option<Arc<Named>>);

#[derive(Debug, PartialEq, Eq)]
struct Named {
    names: Vec<String>,
    of: usize,
    /// Copies that others keep for replicas which did not answer.
    hints: usize,
}

impl Answered {
    /// The nodes of these names, of so many.
    pub(crate) fn by(names: Vec<String>, of: usize) -> Self {
        let hints = 0;
        Self(Some(Arc::new(Named { names, of, hints })))
    }

    /// The same, with so many copies that other nodes keep for the replicas that are missing.
    pub(crate) fn and_hints(mut self, hints: usize) -> Self {
        if let Some(named) = self.0.as_mut().and_then(Arc::get_mut) {
            named.hints = hints;
        }
        self
    }

    /// Copies that other nodes keep for replicas which did not answer. They were counted.
    #[must_use]
    pub fn hints(&self) -> usize {
        self.0.as_ref().map_or(0, |named| named.hints)
    }

    /// By name; `None`: the node that was asked is the only replica.
    #[must_use]
    pub fn names(&self) -> Option<&[String]> {
        self.0.as_ref().map(|named| &named.names[..])
    }

    /// How many, and of how many.
    #[must_use]
    pub fn counts(&self) -> (usize, usize) {
        match &self.0 {
            Some(named) => (named.names.len(), named.of),
            None => (1, 1),
        }
    }
}
