//! A standalone node whose keys are numbers, with blocking requests.

use std::thread::sleep;
use std::time::Duration;

use bytes::Bytes;
use ringwood_node::{
    BatchItem, Consistency, DEFAULT_NAMESPACE, Durability, KeyReply, Node, NodeConfig, Put, Reply,
    Request,
};

use crate::Result;

pub(crate) const KEY_LEN: usize = 16;

/// Returns the last `LEN` decimal digits of a number. Keys have this form.
pub(crate) fn digits<const LEN: usize>(mut number: u32) -> [u8; LEN] {
    let mut text = [b'0'; LEN];
    for digit in text.iter_mut().rev() {
        *digit += (number % 10) as u8;
        number /= 10;
    }
    text
}

pub(crate) struct Store {
    pub(crate) node: Node,
}

impl Store {
    pub(crate) fn open(config: NodeConfig) -> Result<Self> {
        let node = Node::open(config)?;
        Ok(Self { node })
    }

    pub(crate) fn contains(&self, number: u32) -> Result<bool> {
        let reply = self.execute(Request::Get {
            namespace: self.node.namespace(DEFAULT_NAMESPACE)?,
            key: Bytes::copy_from_slice(&digits::<KEY_LEN>(number)),
        })?;
        Ok(matches!(reply, Reply::Key(KeyReply::Entry(_))))
    }

    /// Writes one batch, and obeys backpressure as a server does.
    pub(crate) fn put(
        &self,
        numbers: &[u32],
        mut value: impl FnMut(u32) -> Bytes,
        durability: Durability,
    ) -> Result<()> {
        let keys = Vec::from_iter(numbers.iter().map(|&number| digits::<KEY_LEN>(number)));
        let mut keys = Bytes::from(keys.into_flattened());
        let item = |&number: &u32| {
            BatchItem::Put(Put {
                key: keys.split_to(KEY_LEN),
                value: value(number),
                ..Put::default()
            })
        };
        while let Some(delay) = self.node.write_delay() {
            sleep(delay);
        }
        let reply = self.execute(Request::Batch {
            namespace: self.node.namespace(DEFAULT_NAMESPACE)?,
            items: numbers.iter().map(item).collect(),
            durability: Some(durability),
        })?;
        let Reply::Batch(results) = reply else {
            return Err("a batch got the reply to another request".into());
        };
        Ok(results.into_iter().try_for_each(|one| one.map(drop))?)
    }

    /// Waits until no flush or compaction is due.
    pub(crate) fn settle(&self) {
        while (self.node.engine().statistics().keyspaces.iter())
            .any(|one| one.sealed_memtables > 0 || one.compaction_debt > 0)
        {
            sleep(Duration::from_millis(200));
        }
    }

    fn execute(&self, request: Request) -> Result<Reply> {
        let now = self.node.now();
        Ok((self.node.execute(now, Consistency::default(), request)).wait()?)
    }
}
