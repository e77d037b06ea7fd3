//! The fixture of an encrypted node of release 0.19.0 that has no backup key.
//!
//! `fixtures/make-plain-schedule.sh` wrote it. Its schedule takes a plain recovery point each second, in
//! the folder `backups` of the node's working directory.

use super::unpack;
use crate::cluster::wait_until;
use crate::support::{Server, must, small_dev, wrap_binary};

#[test]
#[ignore = "slow"]
fn plain_schedule_of_release_0_19_0_continues_with_a_finding() {
    let directory = tempfile::tempdir().unwrap();
    let here = directory.path();
    unpack("plain-schedule-0.19.0.tar.gz", here);
    let key = here.join("key");
    let flags = ["--encryption-key-file", key.to_str().unwrap()];
    let mut launch = small_dev(&here.join("data"), &flags);
    launch.binary = wrap_binary(here, &format!("cd '{}'", here.display()));
    let node = Server::launch(launch);

    must(&node, "put key after");
    wait_until("the schedule takes a point", || {
        must(&node, "-o json backup status").json()["points"]["written"].as_u64() > Some(0)
    });
    let is_reported = || {
        let check = node.run(&["-o", "json", "status", "--check"]);
        check.code != 0 && check.out.contains("but the latest backup is not")
    };
    assert!(is_reported());

    let schedule = "backup schedule file:///proc/self/cwd/backups --every 1s --keep-for 3650d";
    let unconfirmed = node.run(&Vec::from_iter(schedule.split(' ')));
    unconfirmed.assert_exit(4, "--allow-plain");
    must(&node, &format!("{schedule} --allow-plain"));
    wait_until("the finding ends", || !is_reported());
}
