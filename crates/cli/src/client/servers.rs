//! The client's failover list: one current server, and round-robin rotation when it is down.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// A non-empty list of server URLs.
#[derive(Debug)]
pub(super) struct Servers {
    all: Vec<String>,
    /// Index of the current server, modulo the length of the list.
    index: AtomicUsize,
}

impl Servers {
    pub(super) fn new(all: Vec<String>) -> Self {
        let index = AtomicUsize::new(0);
        Self { all, index }
    }

    pub(super) fn all(&self) -> &[String] {
        &self.all
    }

    /// Returns the server that receives requests.
    pub(super) fn current(&self) -> &str {
        &self.all[self.index.load(Relaxed) % self.all.len()]
    }

    /// Advances to the next server if `down` is the current one. When several threads report the
    /// same failure, the list advances once.
    pub(super) fn skip(&self, down: &str) {
        let index = self.index.load(Relaxed);
        if self.all[index % self.all.len()] == down {
            let _ = self
                .index
                .compare_exchange(index, index.wrapping_add(1), Relaxed, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_server_is_skipped_once() {
        let servers = Servers::new(["a", "b"].map(str::to_owned).to_vec());
        assert_eq!(servers.current(), "a");
        servers.skip("a");
        servers.skip("a");
        assert_eq!(servers.current(), "b");
        servers.skip("b");
        assert_eq!(servers.current(), "a");
    }
}
