//! Tests of the lanes' tasks on a standalone node.

use ringwood_env::FaultyDisk;
use ringwood_node::{Mode, NodeConfig, Policy};
use ringwood_strong::model::{Operation, ReadMode, Transaction};

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn all_lanes_restart_with_their_data_after_a_panic() {
    let mut config = NodeConfig::new("store");
    config.engine.disk = Arc::new(FaultyDisk::new(1));
    config.engine.log_segment_len = 256 << 10;
    let node = Node::open(config).unwrap();
    let policy = Policy {
        mode: Mode::Strong,
        shards: Some(8),
        ..Policy::default()
    };
    let namespace = node.namespace_admin().create("locks", policy).unwrap();
    let runtime = StrongRuntime::new(
        node,
        Arc::new(Scheduler::new(1, 100)),
        Arc::default(),
        1 << 20,
        Default::default(),
    );
    let deadline = Deadline::after(Duration::from_secs(600));
    let write = |n| Operation::put(format!("key{n}").into(), "value".into());
    let mut put = Transaction::of(write(0));
    put.then.extend((1..32).map(write));
    let written = runtime.execute(&namespace, Request::Transact(put), None, &deadline);
    written.await.unwrap();

    let inspected: Option<()> = runtime.inspect(|_| panic!("a bug")).await;
    assert_eq!(inspected, None);
    // This waits for the restart. Before it, another lane could accept a request and abandon it.
    let mut groups = runtime
        .inspect_all(|lane| lane.driver().groups().count())
        .await
        .unwrap();
    groups.sort_unstable();
    assert_eq!(groups, [2, 3, 3]);
    assert!(!runtime.has_blocked_lane().await);

    for n in 0..32 {
        let get = Request::Get {
            key: format!("key{n}").into(),
            mode: ReadMode::Leader,
        };
        match runtime.execute(&namespace, get, None, &deadline).await {
            Ok(Response::Record { record, .. }) => assert_eq!(record.unwrap().value, "value"),
            other => panic!("{other:?}"),
        }
    }
}
