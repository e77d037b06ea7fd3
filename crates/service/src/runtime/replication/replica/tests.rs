//! Tests of deadlines and cancellation on a replica whose only disk thread is busy.
//!
//! The requests name a namespace that the replica does not have yet, so they must wait for that
//! thread. [`BusyReplica::resume`] creates the namespace and frees the thread.

use std::borrow::Cow;
use std::sync::{Arc, mpsc};

use ringwood_env::FaultyDisk;
use ringwood_node::{KeyRequest, Node, NodeConfig, Payload, Policy, ReplicaRequest, ReplyEnvelope};
use ringwood_types::{Dot, Epoch, Hlc, Incarnation, NamespaceId, Record, Version};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::*;
use crate::admission::Limits;

const PEER: NodeId = NodeId::new(7);
const LONG: Duration = Duration::from_secs(600);
const DROPPED: PeerReply = PeerReply::Failed(Failure::Overloaded);

struct BusyReplica {
    driver: Arc<ReplicationDriver>,
    release: mpsc::Sender<()>,
}

impl BusyReplica {
    async fn start() -> Self {
        let mut config = NodeConfig::new("store");
        config.engine.disk = Arc::new(FaultyDisk::new(1));
        config.engine.log_segment_len = 256 << 10;
        config.engine.cache_len_max = Some(0);
        let limits = Limits {
            blocking_reads: 1,
            ..Limits::default()
        };
        let driver = Arc::new(ReplicationDriver::new(Node::open(config).unwrap(), &limits));
        let ((release, released), busy) = (mpsc::channel(), Arc::clone(&driver));
        let block = move || released.recv();
        tokio::spawn(async move { busy.disk.run(Instant::now() + LONG, block).await });
        let replica = Self { driver, release };
        replica.wait_for_queue(0).await;
        replica
    }

    /// Waits until this many requests wait for the disk thread.
    async fn wait_for_queue(&self, count: usize) {
        while self.driver.disk.queued() != count + 1 {
            sleep(Duration::from_millis(1)).await;
        }
    }

    fn resume(&self) {
        let admin = self.driver.node.namespace_admin();
        admin.create("late", Policy::default()).unwrap();
        self.release.send(()).unwrap();
    }

    fn send(
        &self,
        from: NodeId,
        request: ReplicaRequest,
        terms: RequestTerms,
    ) -> JoinHandle<PeerReply> {
        let request = Cow::Owned(on_key(request));
        let (driver, payload) = (
            Arc::clone(&self.driver),
            TimedRequest { terms, request }.to_vec(),
        );
        tokio::spawn(async move {
            let reply = driver.serve_peer(from, Kind::TimedReplica, payload).await;
            ReplyEnvelope::decode(&reply.unwrap()).unwrap().reply
        })
    }

    async fn has_key(&self) -> bool {
        let read = self.send(PEER, ReplicaRequest::Read, RequestTerms::new(LONG, 99));
        match read.await.unwrap() {
            PeerReply::Found(record) => record.is_some(),
            other => panic!("{other:?}"),
        }
    }

    /// Returns the numbers of cancelled and of expired requests.
    fn dropped(&self) -> [u64; 2] {
        let queued = &self.driver.queued;
        [&queued.cancelled, &queued.expired].map(|count| count.load(Relaxed))
    }

    fn store(&self) -> ReplicaRequest {
        let dot = Dot {
            incarnation: Incarnation::new(5),
            counter: 1,
        };
        let time = Hlc::at(self.driver.node.now());
        let record = Record::tombstone(Version::new(time, dot)).to_vec().into();
        let deadline = None;
        ReplicaRequest::Store { record, deadline }
    }

    fn mint(&self) -> ReplicaRequest {
        ReplicaRequest::Mint {
            payload: Payload::Put {
                value: "value".into(),
                content_type: String::new(),
                deadline: None,
            },
            above: Hlc::ZERO,
            limit: Hlc::at(self.driver.node.now() + 600_000),
        }
    }
}

fn on_key(request: ReplicaRequest) -> PeerRequest {
    PeerRequest::Key(KeyRequest {
        epoch: Epoch::default(),
        namespace: NamespaceId::new(2),
        key: "key".into(),
        request,
        term: 0,
    })
}

#[tokio::test]
async fn replica_1_queued_read_and_mint_are_dropped_at_their_deadline() {
    let replica = BusyReplica::start().await;
    for (request, ms) in [(ReplicaRequest::Read, 0), (replica.mint(), 5)] {
        let reply = replica.send(
            PEER,
            request,
            RequestTerms::new(Duration::from_millis(ms), 1),
        );
        assert_eq!(reply.await.unwrap(), DROPPED);
    }
    replica.resume();
    assert!(!replica.has_key().await);
    assert_eq!(replica.dropped(), [0, 2]);
}

#[tokio::test]
async fn replica_2_writes_ignore_a_cancellation_and_a_store_ignores_the_deadline() {
    let replica = BusyReplica::start().await;
    let store = replica.send(PEER, replica.store(), RequestTerms::new(Duration::ZERO, 1));
    let mint = replica.send(PEER, replica.mint(), RequestTerms::new(LONG, 1));
    replica.wait_for_queue(2).await;
    (replica.driver).cancel_reads(PEER, CancelReads { coordinator: 1 });
    replica.resume();
    assert!(matches!(store.await.unwrap(), PeerReply::Stored(_)));
    assert!(matches!(mint.await.unwrap(), PeerReply::Minted(_)));
    assert_eq!(replica.dropped(), [0, 0]);
}

#[tokio::test]
async fn cancellation_drops_only_the_reads_of_its_coordinator() {
    let replica = BusyReplica::start().await;
    let reads = [(PEER, 1), (PEER, 1), (PEER, 2), (NodeId::new(8), 1)]
        .map(|(from, id)| replica.send(from, ReplicaRequest::Read, RequestTerms::new(LONG, id)));
    replica.wait_for_queue(4).await;
    (replica.driver).cancel_reads(PEER, CancelReads { coordinator: 1 });
    replica.wait_for_queue(2).await;
    replica.resume();
    let replies: Vec<_> = join_all(reads).await.into_iter().flatten().collect();
    let found = || PeerReply::Found(None);
    assert_eq!(replies, [DROPPED, DROPPED, found(), found()]);
    assert_eq!(replica.dropped(), [2, 0]);
    assert!(replica.driver.queued.lock().is_empty());
}

#[tokio::test]
async fn each_request_of_a_batch_has_its_own_deadline() {
    let replica = BusyReplica::start().await;
    let timed = TimedBatch {
        terms: [Duration::ZERO, LONG]
            .map(|time| RequestTerms::new(time, 1))
            .into(),
        batch: Cow::Owned(RequestBatch(vec![on_key(ReplicaRequest::Read); 2])),
    };
    let serve = (replica.driver).serve_peer(PEER, Kind::TimedReplicaBatch, timed.to_vec());
    let resume = async {
        replica.wait_for_queue(1).await;
        replica.resume();
    };
    let (reply, ()) = tokio::join!(serve, resume);
    let replies = ReplyBatch::decode(&reply.unwrap()).unwrap().replies;
    assert_eq!(replies, [Some(DROPPED), Some(PeerReply::Found(None))]);
}

#[tokio::test]
async fn batch_answers_its_hits_although_a_miss_cannot_read_the_disk() {
    let replica = BusyReplica::start().await;
    let node = &replica.driver.node;
    node.namespace_admin()
        .create("cold", Policy::default())
        .unwrap();
    replica
        .send(PEER, replica.mint(), RequestTerms::new(LONG, 1))
        .await
        .unwrap();
    node.engine().flush().unwrap();
    // This opens the table, so that later reads can name their blocks.
    let miss = on_key(ReplicaRequest::Read);
    let ReplicaExecution::Blocking(first) = node.replica().serve(0, miss.clone()) else {
        panic!("the table is open");
    };
    drop(first.run(0));
    let mut hit = miss.clone();
    if let PeerRequest::Key(request) = &mut hit {
        request.key = "absent".into();
    }
    let serve = async |requests: [&PeerRequest; 2]| {
        let batch = RequestBatch(requests.map(Clone::clone).into());
        replica.driver.serve_batch(PEER, batch, &[]).await.replies
    };
    assert_eq!(
        serve([&miss, &hit]).await,
        [None, Some(PeerReply::Found(None))]
    );
    assert_eq!(serve([&miss, &miss]).await, [None, None]);
    let alone = replica.send(
        PEER,
        ReplicaRequest::Read,
        RequestTerms::new(Duration::from_millis(5), 1),
    );
    assert_eq!(alone.await.unwrap(), DROPPED);

    replica.resume();
    // A slow machine can exceed the patience of a batch.
    for _ in 0..1000 {
        if let [Some(PeerReply::Found(Some(_))), Some(_)] = serve([&miss, &hit]).await[..] {
            return;
        }
    }
    panic!("the miss is always sent back");
}
