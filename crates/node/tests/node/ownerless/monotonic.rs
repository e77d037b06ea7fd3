//! A version that a strict read has returned stays visible after its only replica stops.

use ringwood_node::{ConflictPolicy, Page, Reply, Request};
use ringwood_protocol::quorum::Level;

use super::outage::{Outage, strict};
use crate::builders::{delete_request, put_request, scan_all};
use crate::world::{bytes, put};

const KEY: &str = "cart\0milk";

/// Runs a write that fails after it has reached node 0.
fn write_to_one_replica(outage: &mut Outage, request: Request) {
    outage.down = &[1, 2];
    (outage.run_as(0, strict(Level::Quorum), request)).unwrap_err();
    outage.down = &[];
}

fn scan(outage: &Outage, at: usize, level: Level) -> Page {
    let (namespace, scan) = (outage.cluster.nodes[at].namespace("carts"), scan_all(9));
    match outage.run_as(at, strict(level), Request::Scan { namespace, scan }) {
        Ok(Reply::Page(page)) => page,
        other => panic!("{other:?}"),
    }
}

#[test]
fn removed_set_element_does_not_return_with_its_first_replica() {
    for level in [Level::Quorum, Level::All] {
        let mut outage = Outage::with_carts(ConflictPolicy::OrSet);
        let add = put_request(outage.cluster.nodes[0].namespace("carts"), put(KEY, ""));
        write_to_one_replica(&mut outage, add);
        let context = scan(&outage, 0, level).context.unwrap();

        outage.down = &[0];
        let carts = outage.cluster.nodes[1].namespace("carts");
        let remove = delete_request(carts, bytes(KEY), Some(context.as_str().to_owned()));
        outage.run_as(1, strict(Level::Quorum), remove).unwrap();
        outage.down = &[];
        assert_eq!(scan(&outage, 0, level).entries.len(), 0, "{level:?}");
    }
}

#[test]
fn scan_repairs_the_values_that_it_lists_and_the_deletes_that_it_skips() {
    let mut outage = Outage::with_carts(ConflictPolicy::default());
    let carts = outage.cluster.nodes[0].namespace("carts");
    let put = put_request(carts.clone(), put(KEY, "value"));
    for (request, listed) in [(put, 1), (delete_request(carts, bytes(KEY), None), 0)] {
        write_to_one_replica(&mut outage, request);
        assert_eq!(scan(&outage, 0, Level::Quorum).entries.len(), listed);
        outage.down = &[0];
        assert_eq!(scan(&outage, 1, Level::Quorum).entries.len(), listed);
    }
}
