//! A restore into the same ring loads tables, and continues with ordinary writes after any obstacle.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use ringwood_backup::{Replicas, RequestError, Result, restore_partition};
use ringwood_node::anti_entropy::{PushRequest, PushResponse};
use ringwood_node::{ConflictPolicy, Execution, Node, Reply};
use ringwood_types::{NodeId, PartitionId};

use crate::support::{Memory, Single, run};

struct Worker<'a> {
    node: &'a Node,
    /// The step whose response is lost.
    lost: u32,
    steps: AtomicU32,
    writes: AtomicU32,
}

impl Replicas for Worker<'_> {
    fn node(&self) -> &Node {
        self.node
    }

    async fn complete(&self, step: Execution) -> Result<Reply, RequestError> {
        self.writes.fetch_add(1, Relaxed);
        Ok(step.wait()?)
    }

    async fn push(&self, _: NodeId, request: &PushRequest) -> Option<PushResponse> {
        let response = self.node.streaming().push(self.node.now(), request);
        (self.steps.fetch_add(1, Relaxed) != self.lost).then_some(response)
    }

    fn slice_len(&self) -> usize {
        32 << 10
    }

    async fn pace(&self, _: u64) -> Result<()> {
        Ok(())
    }

    async fn sleep(&self, _: Duration) {}
}

#[test]
fn restore_is_complete_whichever_response_is_lost() {
    // One reservation, three pages and a commit.
    const STEPS: u32 = 5;
    for lost in 0..=STEPS {
        let (single, store) = (Single::new(1), Memory::default());
        single.fill();
        (0..80).for_each(|n| single.put("default", [n], [n; 1000]));
        let manifest = run(single.back_up(&store)).unwrap();
        let source = single.node.namespace("default").unwrap();
        let into = [(
            source.id().get(),
            single.create("copy", ConflictPolicy::default()),
        )]
        .into();
        let worker = Worker {
            node: &single.node,
            lost,
            steps: 0.into(),
            writes: 0.into(),
        };
        let tally = run(restore_partition(
            &store,
            &worker,
            &manifest,
            PartitionId::new(0),
            &into,
            1,
        ))
        .unwrap();

        let keys = |name: &str| {
            Vec::from_iter(
                single
                    .contents()
                    .into_iter()
                    .filter_map(|((of, key), values)| (of == name).then_some((key, values))),
            )
        };
        assert!(keys("copy") == keys("default"), "step {lost}");
        assert_eq!(
            (tally.keys, worker.writes.into_inner() == 0),
            (82, lost == STEPS),
            "step {lost}"
        );
    }
}
