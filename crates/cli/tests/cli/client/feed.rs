//! The change feed on real nodes: transactions across shards, limits, and directories that were set back.

use std::fs;
use std::path::Path;
use std::process::Command;

use ringwood_client::blocking::Wait;
use ringwood_client::request::{ChangePage, Op, ReadChanges};
use ringwood_client::unstable_admin::Admin;
use ringwood_client::unstable_admin::json::{Following, NamespaceRole, PositionBody, RoleBody};
use ringwood_client::{Client, Code, Namespace, Routing};

use crate::cluster::{has_three_voters, is_replicated, start_nodes, wait_until};
use crate::support::{Server, must, ringwood, run, wait_for};

const MODES: [&str; 2] = ["eventual", "strong"];
/// The keys of one transaction, which lie in several shards.
const KEYS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];

fn create_namespaces(node: &Server) {
    must(node, "namespace create eventual --keep-changes 1h");
    must(node, "namespace create strong --mode strong --shards 4");
}

/// Returns a client that sends every request to `node`.
fn client(node: &Server) -> Client {
    let builder = Client::builder([node.url.clone()]).routing(Routing::Failover);
    builder.build().unwrap()
}

fn handle(node: &Server, name: &str) -> Namespace {
    client(node).namespace(name)
}

/// Returns the pages up to the one that has caught up.
fn drain(mut request: ReadChanges) -> Vec<ChangePage> {
    let mut pages = Vec::new();
    loop {
        let page = wait_for(|| match Wait::wait(request.clone()) {
            Err(error) if error.status() == Some(410) => panic!("{error}"),
            page => page.ok(),
        });
        request = request.after(&page.cursor);
        pages.push(page);
        if pages.last().unwrap().is_caught_up {
            return pages;
        }
    }
}

fn write_keys(node: &Server, rounds: usize) {
    for namespace in MODES.map(|name| handle(node, name)) {
        for key in KEYS.repeat(rounds) {
            wait_for(|| namespace.put(key, "v").wait().ok());
        }
    }
}

/// Returns the cursors after all keys, one for each mode.
fn cursors(node: &Server) -> [String; 2] {
    let last = |name| drain(handle(node, name).changes().from_all()).pop();
    MODES.map(|name| last(name).unwrap().cursor)
}

fn assert_continues(node: &Server, cursors: &[String; 2]) {
    for (name, cursor) in MODES.iter().zip(cursors) {
        drain(handle(node, name).changes().after(cursor));
    }
}

#[track_caller]
fn assert_reset(node: &Server, cursors: &[String; 2], case: &str) {
    let codes = [0, 1].map(|at| {
        let page = Wait::wait(handle(node, MODES[at]).changes().after(&cursors[at]));
        page.err().and_then(|error| error.code())
    });
    assert_eq!(codes, [Some(Code::ChangesReset); 2], "{case}");
}

fn copy(from: &Path, to: &Path) {
    if to.exists() {
        fs::remove_dir_all(to).unwrap();
    }
    run(Command::new("cp").arg("-a").args([from, to])).assert_ok();
}

/// Commits transactions through `writer`. The feed and a watch of `reader` must have each one at once.
fn check_transactions(writer: &Server, reader: &Server) {
    let (writer, reader) = (handle(writer, "strong"), handle(reader, "strong"));
    let mut cursor = drain(reader.changes()).pop().unwrap().cursor;
    let mut watcher = reader.watch_prefix("").wait().unwrap();
    let mut watch_cursor = watcher.cursor().to_owned();
    let mut late = [0, 0];
    for round in 0..20 {
        let puts = KEYS.map(|key| Op::put(key, round.to_string()));
        let transaction = puts
            .into_iter()
            .fold(writer.txn(), |all, put| all.then(put));
        assert!(transaction.wait().unwrap().succeeded);
        // Each reader goes first in half of the rounds.
        for index in [round % 2, 1 - round % 2] {
            let mut events = 0;
            if index == 0 {
                for page in drain(reader.changes().after(&cursor)) {
                    events += page.events.len();
                    cursor = page.cursor;
                }
            } else {
                let watch = reader.watch_prefix("").after(&watch_cursor).progress();
                watcher = watch.wait().unwrap();
                loop {
                    let changes = watcher.next().wait().unwrap().unwrap();
                    events += changes.events.len();
                    if changes.is_progress {
                        break;
                    }
                }
                watcher.cursor().clone_into(&mut watch_cursor);
            }
            late[index] += usize::from(events < KEYS.len());
        }
    }
    assert_eq!(late, [0, 0], "the late rounds of the feed and of the watch");
}

#[test]
fn limit_bounds_a_page_in_both_modes() {
    let (_directory, node) = Server::temporary();
    create_namespaces(&node);
    for namespace in MODES.map(|name| handle(&node, name)) {
        let start = drain(namespace.changes()).pop().unwrap().cursor;
        for key in KEYS {
            namespace.put(key, "v").wait().unwrap();
        }
        let waiting = namespace
            .changes()
            .wait(std::time::Duration::from_millis(1));
        for request in [namespace.changes(), waiting] {
            let pages = drain(request.after(&start).page_size(3));
            assert!(pages.iter().all(|page| page.events.len() <= 3), "{pages:?}");
            let events = pages.into_iter().flat_map(|page| page.events);
            let mut keys = Vec::from_iter(events.map(|event| event.key));
            keys.sort();
            assert_eq!(keys, KEYS);
        }
    }
}

#[test]
#[ignore = "slow"]
fn standalone_node_refuses_the_cursors_of_a_lost_history() {
    let (directory, mut node) = Server::temporary();
    let path = |name| directory.path().join(name);
    create_namespaces(&node);
    write_keys(&node, 1);
    let earlier = cursors(&node);
    node.kill();
    copy(&path("data"), &path("killed"));
    node.restart();
    assert_continues(&node, &earlier);
    run(node
        .command(&["checkpoint"])
        .args([path("data"), path("checkpoint")]))
    .assert_ok();
    node.freeze();
    copy(&path("data"), &path("running"));
    node.resume();
    write_keys(&node, 1);
    let lost = cursors(&node);
    assert_eq!(node.stop(), Some(0));

    copy(&path("data"), &path("stopped"));
    let node = Server::start(&path("data"));
    write_keys(&node, 1);
    let lost_later = cursors(&node);
    drop(node);
    for (source, lost) in [
        ("stopped", &lost_later),
        ("killed", &lost),
        ("running", &lost),
        ("checkpoint", &lost),
    ] {
        copy(&path(source), &path("data"));
        let node = Server::start(&path("data"));
        write_keys(&node, 3);
        assert_reset(&node, lost, source);
        // A standalone node drops the history of its strong namespaces in any copy, and all of it in a checkpoint.
        if source != "checkpoint" {
            drain(handle(&node, "eventual").changes().after(&earlier[0]));
        }
    }
}

#[test]
#[ignore = "slow"]
fn position_goes_back_with_its_disk_and_is_void_after_a_recovery() {
    let directory = tempfile::tempdir().unwrap();
    let [data, older] = ["n0", "older"].map(|name| directory.path().join(name));
    let [mut node] = start_nodes(directory.path(), "4", &[]);
    let client = client(&node);
    let store = |after| {
        let body = PositionBody {
            state: format!("after {after}"),
            after: Some(after),
            ..PositionBody::default()
        };
        let stored = Admin(&client).store_position("default", "p", &body).wait();
        stored
            .map(|reply| reply.serial)
            .map_err(|error| error.code())
    };
    let state = || wait_for(|| Admin(&client).position("default", "p").wait().ok()).state;
    assert_eq!(store(0), Ok(1));
    node.freeze();
    copy(&data, &older);
    node.resume();
    assert_eq!(store(1), Ok(2));
    node.kill();
    copy(&older, &data);
    node.restart();
    assert_eq!(state().as_deref(), Some("after 0"));
    assert_eq!(store(2), Err(Some(Code::ChangesReset)));

    node.kill();
    run(ringwood(&["recover", "--yes", "--data-dir"]).arg(&data)).assert_ok();
    node.restart();
    assert_eq!(state(), None);
    assert_eq!(store(1), Err(Some(Code::ChangesReset)));
}

#[test]
fn status_and_list_show_a_standby_without_a_feeder() {
    let (_directory, node) = Server::temporary();
    let client = client(&node);
    let body = RoleBody {
        expected: Admin(&client).role("default").wait().unwrap().current,
        role: NamespaceRole::Standby(Following::default()),
    };
    Admin(&client).set_role("default", &body).wait().unwrap();
    must(&node, "namespace list").assert_stdout("standby (lag unknown)");
    let status = node.run(&["status"]);
    status.assert_stdout("default: standby (lag unknown)");
    status.assert_stdout("has no stored position");
}

fn start_cluster(directory: &Path) -> [Server; 3] {
    let nodes = start_nodes(directory, "4", &[]);
    wait_until("the cluster has settled", || {
        is_replicated(&nodes[0]) && has_three_voters(&nodes[0])
    });
    create_namespaces(&nodes[0]);
    write_keys(&nodes[0], 1);
    nodes
}

#[test]
#[ignore = "slow"]
fn feed_and_watch_have_each_acknowledged_transaction_across_shards() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = start_cluster(directory.path());
    check_transactions(&nodes[0], &nodes[1]);
}

#[test]
#[ignore = "slow"]
fn cluster_refuses_the_cursors_of_a_lost_history() {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes = start_cluster(directory.path());
    let earlier = cursors(&nodes[0]);
    // Copies each directory from the name with one suffix to that with another, while all nodes are down.
    let restart = |nodes: &mut [Server; 3], [from, to]: [&str; 2]| {
        nodes.iter_mut().for_each(Server::kill);
        for index in 0..3 {
            let path = |suffix| directory.path().join(format!("n{index}{suffix}"));
            copy(&path(from), &path(to));
            run(ringwood(&["vouch"]).arg(path(to))).assert_ok();
        }
        nodes.iter_mut().for_each(Server::begin_restart);
        nodes.iter_mut().for_each(Server::wait_until_ready);
    };
    restart(&mut nodes, ["", ".old"]);
    write_keys(&nodes[0], 1);
    let lost = cursors(&nodes[0]);
    restart(&mut nodes, [".old", ""]);
    write_keys(&nodes[0], 3);
    for node in &nodes {
        assert_reset(node, &lost, &node.url);
        assert_continues(node, &earlier);
    }
}
