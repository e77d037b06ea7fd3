//! Adding and removing the second region, and recovering from the loss of the metadata majority.

use super::{Bug, NODES, Replica, State, World, each};

/// More incarnations than the lost metadata group can have issued unknown to the survivors.
const INCARNATION_SKIP: u8 = 64;

impl State {
    /// Gives the node an empty disk and a new incarnation.
    pub(super) fn wipe(&mut self, node: usize) {
        self.replicas[node] = Replica::default();
        self.renew_incarnation(node);
    }

    fn renew_incarnation(&mut self, node: usize) {
        self.replicas[node].next_dot = (self.next_incarnation, 0);
        self.next_incarnation += 1;
    }
}

impl World {
    pub(super) fn add_region(&self, s: &mut State) {
        let [first, second] = self.scope.regions;
        if self.has(Bug::RegionReadmittedWithData) {
            s.commit(first | second, s.serving | second);
        } else {
            each(second).for_each(|node| s.wipe(node));
            s.commit(first | second, s.serving);
        }
    }

    /// Gives up the second region, and with it the writes that only that region was promised.
    pub(super) fn remove_region(&self, s: &mut State) {
        let first = self.scope.regions[0];
        s.removed = true;
        s.commit(first, s.serving & first);
        for version in &mut s.versions {
            version.promised[1] &= version.promised[0];
        }
    }

    /// Removes the second region together with the metadata majority. In the worst case, the
    /// survivors know of no incarnation that was issued after their own.
    pub(super) fn recover(&self, s: &mut State) {
        self.remove_region(s);
        let known = each(s.members).map(|node| s.replicas[node].next_dot.0 + 1);
        let skip = if self.has(Bug::IncarnationsReissued) {
            0
        } else {
            INCARNATION_SKIP
        };
        s.next_incarnation = known.fold(NODES as u8, u8::max) + skip;
        each(s.members).for_each(|node| s.renew_incarnation(node));
    }
}
