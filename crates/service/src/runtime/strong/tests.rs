//! Tests of the driver's task on a standalone node.

use ringwood_env::FaultyDisk;
use ringwood_node::{Mode, NodeConfig, Policy};
use ringwood_strong::model::{Operation, ReadMode, Transaction};

use super::*;

#[tokio::test]
async fn driver_restarts_with_its_data_after_a_panic() {
    let mut config = NodeConfig::new("store");
    config.engine.disk = Arc::new(FaultyDisk::new(1));
    config.engine.log_segment_len = 256 << 10;
    let node = Node::open(config).unwrap();
    let policy = Policy {
        mode: Mode::Strong,
        ..Policy::default()
    };
    let namespace = node.namespace_admin().create("locks", policy).unwrap();
    let runtime = StrongRuntime::new(node);
    let deadline = Deadline::after(Duration::from_secs(600));
    let put = Transaction::of(Operation::put("key".into(), "value".into()));
    let written = runtime.execute(&namespace, Request::Transact(put), None, &deadline);
    written.await.unwrap();

    let inspected: Option<()> = runtime.inspect(|_| panic!("a bug")).await;
    assert_eq!(inspected, None);

    let get = Request::Get {
        key: "key".into(),
        mode: ReadMode::Leader,
    };
    match runtime.execute(&namespace, get, None, &deadline).await {
        Ok(Response::Record { record, .. }) => assert_eq!(record.unwrap().value, "value"),
        other => panic!("{other:?}"),
    }
}
