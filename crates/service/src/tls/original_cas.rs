//! [`OriginalCas`]: the CAs that may vouch for a token without an issuer.
//!
//! Releases before 0.20.0 created such tokens, and accepted them from every CA in `--tls-client-ca`. The
//! file may differ between nodes, and may have several CAs. So each member adds the CAs with which it has
//! started to a register, once. Only the members at the creation of the register do so.
//!
//! A cluster without such tokens has no register. A standalone node keeps it in its own store, and
//! continues with it if it founds a cluster.
//!
//! # Invariants
//! - `tokens-6`: a token without an issuer admits no CA that a node has begun to trust after its upgrade.

use std::collections::BTreeSet;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use ringwood_control::topology::IssuerHash;

/// This node's copy of the register. Clones share it.
#[derive(Clone, Debug)]
pub struct OriginalCas {
    /// The CAs with which this process has started.
    at_start: Arc<[IssuerHash]>,
    /// `None` until the node has read the register.
    known: Arc<ArcSwapOption<BTreeSet<IssuerHash>>>,
}

impl OriginalCas {
    pub(super) fn new(at_start: Vec<IssuerHash>) -> Self {
        Self {
            at_start: at_start.into(),
            known: Arc::default(),
        }
    }

    /// Returns the CAs, or `None` if this node does not know them yet.
    pub(crate) fn get(&self) -> Option<Arc<BTreeSet<IssuerHash>>> {
        self.known.load_full()
    }

    pub(crate) fn set(&self, cas: BTreeSet<IssuerHash>) {
        self.known.store(Some(Arc::new(cas)));
    }

    /// Returns the CAs that this node adds to the register.
    pub(crate) fn at_start(&self) -> &[IssuerHash] {
        &self.at_start
    }
}
