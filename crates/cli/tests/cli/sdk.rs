//! The Rust SDK against five real processes, one of which is killed under load.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use ringwood_client::admin::PolicySpec;
use ringwood_client::blocking::Wait;
use ringwood_client::request::Counter;
use ringwood_client::{Client, Consistency, Namespace, Outcome};

use crate::cluster::{start_nodes, wait_until};
use crate::support::Server;

const WORKERS: u8 = 4;
const KEYS: u8 = 16;
/// The rounds that all workers complete before the kill, and again after it.
const ROUNDS: i64 = 100;

fn start_cluster(directory: &Path) -> [Server; 5] {
    let nodes = start_nodes::<5>(directory, "16", &[]);
    wait_until("a rebalance has finished", || {
        nodes[0].run(&["cluster", "rebalance", "--wait"]).code == 0
    });
    nodes
}

/// The increments of a group of counters, by outcome.
#[derive(Default)]
struct Tally {
    applied: AtomicI64,
    unknown: AtomicI64,
}

impl Tally {
    /// Increments once, without a retry of its own.
    fn increment(&self, counter: &Counter) {
        match counter.increment(1).wait().map_err(|error| error.outcome()) {
            Ok(_) | Err(Outcome::Applied) => self.applied.fetch_add(1, SeqCst),
            Err(Outcome::Unknown) => self.unknown.fetch_add(1, SeqCst),
            Err(Outcome::NotApplied) => 0,
        };
    }

    fn counts(&self) -> (i128, i128) {
        (
            self.applied.load(SeqCst).into(),
            self.unknown.load(SeqCst).into(),
        )
    }
}

fn sum(namespace: &Namespace) -> i128 {
    let value = |key| namespace.counter([b'n', key]).get().wait().unwrap();
    (0..KEYS).filter_map(value).map(|one| one.value).sum()
}

#[test]
#[ignore = "slow"]
fn killed_node_fails_no_read_and_doubles_no_write() {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes = start_cluster(directory.path());
    let builder = Client::builder([&nodes[0].url]).timeout(Duration::from_secs(60));
    let client = builder.connect().wait().unwrap();
    let create = |name, policy| client.create_namespace(name, policy).wait().unwrap();
    let counters = create("hits", PolicySpec::new().conflicts("pn-counter"));
    let strong = create("bank", PolicySpec::strong().shards(8));
    let kv = client.default_namespace();
    for key in 0..KEYS {
        kv.put([key], vec![key])
            .consistency(Consistency::All)
            .wait()
            .unwrap();
        strong.put([key], vec![key]).wait().unwrap();
    }
    wait_until("the client reaches all nodes", || {
        kv.get([0]).wait().unwrap();
        client.direct_addresses().len() == nodes.len()
    });

    let (eventual_tally, strong_tally) = (Tally::default(), Tally::default());
    let (rounds, stop) = (AtomicI64::new(0), AtomicBool::new(false));
    let work = |worker: u8| {
        let keys = (0..KEYS).cycle().skip((worker * 4).into()).take(100_000);
        for key in keys.take_while(|_| !stop.load(SeqCst)) {
            for namespace in [&kv, &strong] {
                assert_eq!(
                    namespace.get([key]).wait().unwrap().unwrap().value[..],
                    [key]
                );
            }
            eventual_tally.increment(&counters.counter([b'n', key]));
            strong_tally.increment(&strong.counter([b'n', key]));
            rounds.fetch_add(1, SeqCst);
        }
    };
    thread::scope(|scope| {
        let workers = Vec::from_iter((0..WORKERS).map(|one| scope.spawn(move || work(one))));
        let run_rounds = || {
            let goal = rounds.load(SeqCst) + ROUNDS;
            wait_until("the workers make progress", || {
                rounds.load(SeqCst) >= goal || workers.iter().any(|one| one.is_finished())
            });
        };
        run_rounds();
        // This is the only address that the client was given.
        nodes[0].kill();
        run_rounds();
        stop.store(true, SeqCst);
    });

    assert_eq!(strong_tally.counts(), (rounds.load(SeqCst).into(), 0));
    assert_eq!(sum(&strong), rounds.load(SeqCst).into());
    let ((applied, unknown), total) = (eventual_tally.counts(), sum(&counters));
    assert!(applied >= (2 * ROUNDS - 20).into(), "{applied} applied");
    assert!(
        (applied..=applied + unknown).contains(&total),
        "{total} of {applied} + {unknown}"
    );
}
