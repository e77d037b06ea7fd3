//! Answers the questions of an audit, each by itself.

use std::collections::BTreeSet;

use ringwood_protocol::transfer::Failure;
use ringwood_types::PartitionId;

use super::merkle_tree::{Hashed, Tree, outline};
use super::message::{About, Inquiry, Says, Testimony};
use crate::error::NodeError;
use crate::node::{Node, Shared};
use crate::storage::KeyAt;

/// Keys whose versions are asked for at once.
pub(super) const KEYS_AT_ONCE: usize = 64;
/// Bytes at which an answer with values ends; the last one may go beyond.
const LEN_AT_ONCE: usize = 1 << 20;

impl Node {
    /// Answers a question of another replica's audit. Changes nothing. Waits for the disk.
    #[must_use]
    pub fn testify(&self, inquiry: &Inquiry) -> Testimony {
        let Inquiry {
            partition,
            epoch,
            ref about,
        } = *inquiry;
        let store = &self.shared.store;
        let is_witness = || {
            let is_known = partition.index() < store.ring().partitions().get() as usize;
            let stint = (is_known && self.view().is_some()).then(|| store.stint(partition));
            stint.is_some_and(|stint| stint.is_whole && stint.epoch == epoch)
        };
        // Also afterwards: it may have let go of the partition meanwhile.
        let says = is_witness().then(|| self.shared.look_up(partition, about));
        let says = match says.filter(|_| is_witness()) {
            Some(Ok(says)) => says,
            Some(Err(error)) => {
                tracing::warn!(%partition, %error, "cannot read a partition for another node's audit");
                Says::Not { why: Failure::Disk }
            }
            None => Says::Not {
                why: Failure::Behind,
            },
        };
        Testimony { says }
    }
}

impl Shared {
    fn look_up(&self, partition: PartitionId, about: &About) -> Result<Says, NodeError> {
        Ok(match about {
            About::Root { span, root, width } if *width > 0 => {
                let tree = Tree::read(self, partition, span)?;
                match tree.cut {
                    Some(up_to) => Says::Shorter { up_to },
                    None if tree.root() == *root => Says::Same {},
                    None => Says::Leaves {
                        hashes: tree.leaves(*width),
                    },
                }
            }
            About::Leaves {
                span,
                width,
                leaves,
                hashes,
            } if *width > 0 => {
                let tree = Tree::read(self, partition, span)?;
                differences(&tree.keys_of(*width, leaves), hashes)
            }
            About::Outlines { keys } if keys.len() <= KEYS_AT_ONCE => {
                let of = |key| Ok(outline(&self.store.held(partition, key)?).to_vec().into());
                let objects = keys.iter().map(of).collect::<Result<_, NodeError>>()?;
                Says::Objects { objects }
            }
            About::Objects { keys } if keys.len() <= KEYS_AT_ONCE => {
                self.objects(partition, keys)?
            }
            _ => Says::Not {
                why: Failure::Malformed,
            },
        })
    }

    fn objects(&self, partition: PartitionId, keys: &[KeyAt]) -> Result<Says, NodeError> {
        let (mut objects, mut len) = (Vec::new(), 0);
        for key in keys {
            let object = self.store.held(partition, key)?.to_vec();
            len += object.len();
            objects.push(object.into());
            if len >= LEN_AT_ONCE {
                break;
            }
        }
        Ok(Says::Objects { objects })
    }
}

fn differences(here: &[&Hashed], there: &[u32]) -> Says {
    let mut unknown: BTreeSet<u32> = there.iter().copied().collect();
    let others = here.iter().filter(|key| !unknown.remove(&key.hash));
    Says::Differences {
        keys: others.map(|key| key.place.clone()).collect(),
        unknown: unknown.into_iter().collect(),
    }
}
