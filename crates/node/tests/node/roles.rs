//! The role of a namespace on a standalone node: its changes, and the end of an abandoned stop.

use std::time::Duration;

use ringwood_env::faulty::CrashMode;
use ringwood_node::{DEFAULT_NAMESPACE, PolicyChange, StopTimers, StoredRole};
use ringwood_protocol::Time;

use crate::world::{World, put};

#[test]
fn role_1_stop_survives_a_policy_change_and_a_crash_and_is_overdue_after_ten_seconds() {
    let mut world = World::new();
    let primary = world.namespace(DEFAULT_NAMESPACE);
    let stop = || StoredRole::Stopped {
        successor: "other.1".into(),
    };
    let admin = world.node().namespace_admin();
    admin.change_role(&primary, stop()).unwrap();
    let lost = admin
        .change_role(&primary, StoredRole::Primary)
        .unwrap_err();
    assert!(lost.to_string().contains("has ended"), "{lost}");
    let change = PolicyChange::to(primary.policy().clone());
    admin.update(DEFAULT_NAMESPACE, &change).unwrap();
    drop(primary);
    world.crash(CrashMode::LoseAll);
    let refused = world.put(DEFAULT_NAMESPACE, put("k", "v")).unwrap_err();
    assert!(refused.retryable() && refused.to_string().contains("stopped"));

    let mut timers = StopTimers::default();
    let at = |seconds| Time::ZERO.after(Duration::from_secs(seconds));
    let mut overdue = |seconds| timers.overdue(at(seconds), world.node());
    assert!(overdue(100).is_empty() && overdue(109).is_empty());
    // A new term of the stop has its own ten seconds.
    let admin = world.node().namespace_admin();
    admin.change_role(&overdue(110)[0], stop()).unwrap();
    assert!(overdue(111).is_empty() && overdue(120).is_empty());
    (admin.change_role(&overdue(121)[0], StoredRole::Primary)).unwrap();
    assert!(overdue(200).is_empty());
    world.put(DEFAULT_NAMESPACE, put("k", "v")).unwrap();
}
