//! Reads with a bound on staleness, and the hot key cache that serves them.

use ringwood_env::SeededRandom;
use ringwood_node::{Put, Request, Ttl};

use super::*;
use crate::world::put;

const LONG: Duration = Duration::from_secs(50);

impl Get {
    /// Starts a read that accepts `max_stale`. The returned function delivers the replicas' responses.
    fn stale(
        self,
        cluster: &Cluster,
        max_stale: Duration,
    ) -> Box<dyn FnOnce() -> Option<String> + '_> {
        let (world, key) = (&cluster.nodes[self.node], self.key.as_bytes());
        let (node, namespace) = (world.node(), world.namespace(self.namespace));
        let consistency = Consistency {
            read: self.level,
            ..Consistency::default()
        };
        match node.get_stale(consistency, &namespace, key, max_stale) {
            (Execution::Reply(reply), None) => Box::new(|| value(reply.unwrap())),
            (Execution::ReplicatedKey(op), Some(miss)) => {
                let turn = match op.coalesce(self.now, self.now.after(TIMEOUT)) {
                    Turn::Wait(read) => read.resume(),
                    turn => turn,
                };
                let mut read = InFlight::start(cluster, turn, self.now);
                Box::new(move || {
                    let reply = read.end(cluster, None).unwrap();
                    node.fill_cache(miss, &reply);
                    value(reply)
                })
            }
            other => panic!("{other:?}"),
        }
    }
}

fn write(cluster: &Cluster, put: Put) {
    let (namespace, durability) = (cluster.nodes[0].namespace(DEFAULT_NAMESPACE), None);
    run(
        cluster,
        &[],
        Request::Put {
            namespace,
            put,
            durability,
        },
    )
    .unwrap();
}

fn hits(cluster: &Cluster) -> u64 {
    cluster.nodes[COORDINATOR].node().statistics().reads_cached
}

#[test]
fn hot_1_reads_include_all_writes_before_their_bound_however_late_responses_arrive() {
    let (cluster, random) = (cluster(), SeededRandom::new(1));
    let mut in_flight = Vec::new();
    // Each millisecond has one write, whose value is the time.
    for now in 0..400_u64 {
        write(&cluster, put("key", now.to_string()));
        let bound = random.below(20);
        let finish = GET.stale(&cluster, Duration::from_millis(bound));
        in_flight.push((now + random.below(20), now.saturating_sub(bound), finish));
        for (_, oldest, finish) in in_flight.extract_if(.., |read| read.0 <= now) {
            assert!(finish().unwrap().parse::<u64>().unwrap() >= oldest);
        }
        (cluster.nodes[COORDINATOR].clock).advance_monotonic(Duration::from_millis(1));
    }
    assert!((50..350).contains(&hits(&cluster)), "{}", hits(&cluster));
}

#[test]
fn hot_2_item_serves_only_stale_reads_of_its_key_and_level() {
    let cluster = cluster();
    let one = Get {
        level: Level::One,
        ..GET
    };
    assert_eq!(one.stale(&cluster, LONG)().unwrap(), "old");
    delete(&cluster, &[], "key");
    assert_eq!(one.stale(&cluster, LONG)().unwrap(), "old");
    assert_eq!(one.start(&cluster).finish(&cluster), None);
    assert_eq!(GET.stale(&cluster, LONG)(), None);
    assert_eq!(
        Get {
            key: "other",
            ..one
        }
        .stale(&cluster, LONG)(),
        None
    );
    assert_eq!(hits(&cluster), 1);
}

#[test]
fn hot_3_cached_value_expires_on_time() {
    let cluster = cluster();
    write(
        &cluster,
        Put {
            ttl: Ttl::Seconds(5),
            ..put("key", "brief")
        },
    );
    for expected in [Some("brief"), Some("brief"), None, None] {
        assert_eq!(GET.stale(&cluster, LONG)().as_deref(), expected);
        cluster.nodes[COORDINATOR].pass(3);
    }
    assert_eq!(hits(&cluster), 2);
}

#[test]
fn value_that_is_too_large_for_the_cache_replaces_its_predecessor() {
    let cluster = cluster();
    GET.stale(&cluster, LONG)();
    write(&cluster, put("key", "x".repeat(128 << 10)));
    for max_stale in [Duration::ZERO, LONG] {
        assert_eq!(GET.stale(&cluster, max_stale)().unwrap().len(), 128 << 10);
    }
    assert_eq!(hits(&cluster), 0);
}
