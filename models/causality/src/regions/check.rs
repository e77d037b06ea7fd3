//! The actions of the region model, and the invariants that every state must satisfy.

use super::{Act, NODES, Set, State, World, each};
use crate::explore::Model;

impl Model for World {
    type State = State;
    type Act = Act;

    fn first(&self) -> State {
        let [first, second] = self.scope.regions;
        let members = if self.scope.adds_region {
            first
        } else {
            first | second
        };
        let mut s = State {
            members,
            serving: members,
            ..State::default()
        };
        (0..NODES).for_each(|node| s.wipe(node));
        s
    }

    fn actions(&self, s: &State, out: &mut Vec<Act>) {
        out.clear();
        for at in each(self.scope.minters) {
            for is_delete in [false, true] {
                out.extend([false, true].map(|informed| Act::Mint {
                    at,
                    is_delete,
                    informed,
                }));
            }
        }
        for to in each(s.members) {
            for version in 0..s.minted {
                out.extend([Act::Write { version, to }, Act::Purge { at: to, version }]);
            }
            out.extend(each(s.members & !(1 << to)).map(|from| Act::Repair { to, from }));
            out.push(Act::Rebuilt(to));
        }
        out.extend(each(self.scope.wipes).map(Act::Wipe));
        out.extend([Act::AddRegion, Act::OpenRegion]);
        if self.scope.removes_region {
            out.extend([Act::RemoveRegion, Act::Recover]);
        }
        if self.scope.ships {
            out.extend((0..s.minted).map(Act::DropHint));
            out.extend(each(s.members).map(Act::ClearFlag));
        }
    }

    fn step(&self, s: &mut State, act: Act) -> bool {
        self.perform(s, act)
    }

    fn check(&self, s: &State) -> Result<(), String> {
        let versions = &s.versions[..s.minted];
        if (1..s.minted).any(|v| {
            versions[..v]
                .iter()
                .any(|other| other.dot == versions[v].dot)
        }) {
            return Err("one dot names two writes".to_string());
        }
        if self.scope.ships {
            self.check_lag(s)?;
        }
        self.check_reads(s)?;
        self.check_healing(*s)
    }
}

impl World {
    /// Every read quorum of a region returns the writes that were promised there, or successors.
    fn check_reads(&self, s: &State) -> Result<(), String> {
        let deletes = s.select(|version| version.is_delete);
        for (index, region) in self.scope.regions.into_iter().enumerate() {
            let promised = s.select(|version| version.promised[index]);
            let is_quorum = |nodes: &Set| {
                nodes & !(region & s.serving) == 0
                    && nodes.count_ones() == region.count_ones() / 2 + 1
            };
            for quorum in (1..=region).filter(is_quorum) {
                let held = each(quorum).fold(0, |set, node| set | s.replicas[node].data);
                let seen = each(quorum).fold(0, |set, node| set | s.replicas[node].seen);
                let shown = held & !s.replaced_by(held) & !deletes;
                if shown & s.replaced_by(promised) != 0 {
                    return Err(format!("resurrection: a read of nodes {quorum:06b}"));
                }
                if promised & !deletes & !shown & !s.replaced_by(held | seen & deletes) != 0 {
                    return Err(format!("lost write: a read of nodes {quorum:06b}"));
                }
            }
        }
        Ok(())
    }

    /// After repair, all replicas hold exactly the values that no surviving version replaces.
    fn check_healing(&self, mut s: State) -> Result<(), String> {
        let hub = s.members.trailing_zeros() as usize;
        let others = s.members & !(1 << hub);
        each(others).for_each(|node| s.repair(hub, node));
        each(others).for_each(|node| s.repair(node, hub));
        let (seen, deletes) = (s.replicas[hub].seen, s.select(|version| version.is_delete));
        let expected = seen & !s.replaced_by(seen) & !deletes;
        match each(s.members).find(|node| s.replicas[*node].data & !deletes != expected) {
            Some(node) => Err(format!("wrong values on node {node} after healing")),
            None => Ok(()),
        }
    }
}
