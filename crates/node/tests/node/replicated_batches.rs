//! Batches whose keys have replicas on several nodes.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;
use ringwood_node::{BatchItem, Consistency, DEFAULT_NAMESPACE, KeyReply, NodeError, Put, Reply};

use crate::builders::batch_request;
use crate::replicated::Cluster;

type Results = Vec<Result<KeyReply, NodeError>>;

/// Runs a batch at a node while `down` does not respond. `choices` determines the order of the
/// responses.
pub(crate) fn run(
    cluster: &Cluster,
    at: usize,
    items: Vec<BatchItem>,
    down: Option<usize>,
    choices: &mut impl Iterator<Item = usize>,
) -> Results {
    let request = batch_request(cluster.nodes[at].namespace(DEFAULT_NAMESPACE), items);
    let mut call = cluster.call(at, down.as_slice(), Consistency::default(), request);
    loop {
        call.poll_until_reply();
        match call.outcome.take() {
            Some(Ok(Reply::Batch(results))) => return results,
            Some(other) => panic!("{other:?}"),
            None => {}
        }
        let next = choices.next().unwrap() % call.network.packets.len();
        let sent = call.network.packets.swap_remove(next);
        call.deliver(cluster, sent);
    }
}

fn item() -> impl Strategy<Value = BatchItem> {
    let key = (0..6).prop_map(|key| Bytes::from(format!("key-{key}")));
    (key, 0..4, any::<u16>()).prop_map(|(key, what, value)| match what {
        0 | 1 => BatchItem::Get { key },
        2 => BatchItem::Put(Put {
            key,
            value: value.to_string().into(),
            ..Put::default()
        }),
        _ => BatchItem::Delete { key, context: None },
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    #[ignore = "slow"]
    fn coordinate_batch_1_items_take_effect_in_their_order(
        batches in proptest::collection::vec(
            (0usize..3, proptest::option::of(0usize..3), proptest::collection::vec(item(), 0..50)),
            1..4,
        ),
        choices in proptest::collection::vec(any::<usize>(), 50),
    ) {
        let cluster = Cluster::replicas(3, 0);
        let mut choices = choices.into_iter().cycle();
        let mut model = BTreeMap::new();
        for (at, down, items) in batches {
            let down = down.filter(|down| *down != at);
            let results = run(&cluster, at, items.clone(), down, &mut choices);
            prop_assert_eq!(results.len(), items.len());
            for (item, result) in items.into_iter().zip(results) {
                match (item, result.unwrap()) {
                    (BatchItem::Get { key }, KeyReply::Entry(entry)) => {
                        prop_assert_eq!(Some((entry.value(), entry.version())), model.get(&key)
                            .map(|(value, version): &(Bytes, _)| (&value[..], *version)));
                    }
                    (BatchItem::Get { key }, KeyReply::Missing { .. }) => {
                        prop_assert!(!model.contains_key(&key));
                    }
                    (BatchItem::Put(put), KeyReply::Stored { version, answered, .. }) => {
                        prop_assert!(answered.counts().0 >= 2);
                        model.insert(put.key, (put.value, version));
                    }
                    (BatchItem::Delete { key, .. }, KeyReply::Deleted { .. }) => {
                        model.remove(&key);
                    }
                    other => panic!("{other:?}"),
                }
            }
        }
    }
}
