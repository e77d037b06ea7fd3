//! Batches whose keys have replicas on several nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;
use ringwood_node::{
    BatchItem, Consistency, Coordinator, DEFAULT_NAMESPACE, Effect, Execution, KeyReply, NodeError,
    PeerReply, Put, Reply,
};
use ringwood_protocol::Time;
use ringwood_protocol::quorum::Failure;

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
    let node = cluster.nodes[at].node();
    let request = batch_request(node.namespace(DEFAULT_NAMESPACE).unwrap(), items);
    let Execution::ReplicatedBatch(batch) =
        node.execute(node.now(), Consistency::default(), request)
    else {
        panic!("it has replicas")
    };
    let mut batch = batch.begin(Time::ZERO, Time::ZERO.after(Duration::from_secs(9)));
    let mut questions = Vec::new();
    loop {
        while let Some(effect) = batch.poll_effect() {
            match effect {
                Effect::Send { to, tag, request } => questions.push((to, tag, request)),
                Effect::Reply(Ok(Reply::Batch(results))) => return results,
                other => panic!("{other:?}"),
            }
        }
        let next = choices.next().unwrap() % questions.len();
        let (to, tag, request) = questions.swap_remove(next);
        let to = (0..3).find(|&at| cluster.id(at) == to).unwrap();
        let reply = match down == Some(to) {
            true => PeerReply::Failed(Failure::Unreachable),
            false => cluster.answer(to, request),
        };
        batch.on_reply(Time::ZERO, tag, reply);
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
