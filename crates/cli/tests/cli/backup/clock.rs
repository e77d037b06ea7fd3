//! Backups of a node that has started with a clock that is far ahead.

use ringwood_env::{Clock, SystemClock};

use super::{Site, latest_job};
use crate::cluster::wait_until;
use crate::support::{Server, set_clock};

const YEAR_MS: u64 = 365 * 86_400_000;

#[test]
#[ignore = "slow"]
fn backup_of_an_unconfirmed_time_prunes_nothing_and_is_restored_only_by_its_id() {
    let site = Site::new();
    let mut node = Server::start_with(&site.path("one"), &["--partitions=1"]);
    let restart_ahead = |node: &mut Server, lead| {
        node.kill();
        set_clock(site.directory.path(), SystemClock.wall() + lead);
        node.restart();
    };
    site.run(&node, "put session value --ttl 1d");
    let whole = site.back_up(&node);

    // This clock hides the key, so the scheduled backup lacks it.
    restart_ahead(&mut node, YEAR_MS);
    site.run(&node, "backup schedule URL --every 1d --keep 1");
    wait_until("the scheduled job succeeds", || {
        let job = latest_job(&node);
        job["number"] == 2 && job["state"] == "succeeded"
    });
    site.run(&node, "backup schedule --off");
    assert_eq!(site.backups(&node).first(), Some(&whole));

    restart_ahead(&mut node, 0);
    let restore = "restore URL -n default --as copy";
    site.fails(&node, restore, 2, "dated more than an hour ahead");
    site.run(&node, &format!("{restore} --id {whole}"));
    assert_eq!(site.run(&node, "-n copy get session").out, "value");
}
