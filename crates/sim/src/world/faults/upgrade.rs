//! The upgrade from the previous release, in the runs without `Mix::auto_rebalance`.
//!
//! The cluster is founded with the previous protocol, and forms under a hold. The operator finishes the upgrade
//! before the faults begin. One member reports its version only from then on, so the leader records the new
//! protocol during the faults.

use std::time::Duration;

use ringwood_control::topology::{Command, UpgradeState};

use crate::queue::SECOND;
use crate::world::World;
use crate::world::control::CHANGES_WITHIN;

impl World {
    /// Starts member 0 as the founder of a cluster that does not rebalance by itself.
    pub(crate) fn found_cluster_of_previous_release(&mut self) {
        self.sim.nodes[0].found_as_previous_release();
        self.control.start_node(&mut self.sim, 0, None);
        let disable = Command::SetAutoRebalance { enabled: false };
        let patience = Duration::from_micros(CHANGES_WITHIN);
        self.control.propose_at(&mut self.sim, 0, disable, patience);
    }

    /// Ends the hold of the cluster, if it has one.
    pub(crate) fn finish_upgrade(&mut self) {
        let topology = self.sim.nodes.topology().expect("it has formed");
        if topology.is_upgrade_held() {
            let finish = topology.upgrade_command(UpgradeState::FINISHED);
            // A random node could be a spare, which cannot propose.
            let patience = Duration::from_micros(CHANGES_WITHIN);
            self.control.propose_at(&mut self.sim, 0, finish, patience);
            // The command must commit before the faults begin.
            self.run_until(self.sim.now + SECOND);
        }
    }
}
