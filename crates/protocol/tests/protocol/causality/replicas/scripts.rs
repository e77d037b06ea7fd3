//! Scripted histories for refuted shortcuts of `models/CAUSALITY.md` that random tests rarely
//! reach.
//!
//! Each runs once correctly and once with its shortcut. The shortcut is an injected bug or, if it
//! is a mistake of the caller, an argument.

use ringwood_protocol::causality::Conflict::{self, LastWriteWins, Siblings};
use ringwood_protocol::causality::mint::Role;
use ringwood_protocol::causality::scrub;

use super::{Check, Dress, NODES, World};

/// Injects no bug.
pub const PLAIN: Dress = |clocks| clocks;

/// Counters up to this one were reserved before a crash.
const MARK: u64 = 8;

/// How an origin handles the version that it loses in a crash.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Minter {
    /// The version is not sent before its sync. Counters resume from the mark.
    Strict,
    /// The version is sent before its sync. Counters resume from the mark.
    SendsEarly,
    /// The version is sent before its sync. Counters resume from the end of the log.
    HasNoMark,
}

impl World {
    /// Starts with one put that is on all replicas.
    fn with_put(conflict: Conflict, dress: Dress) -> Self {
        let mut world = Self::new(conflict, dress);
        world.write(0, 0, false, None, 1);
        world.spread();
        world
    }

    /// Delivers the last write to all replicas and gossips their clocks.
    fn spread(&mut self) {
        (0..NODES).for_each(|to| self.deliver(self.ops() - 1, to).unwrap());
        (0..NODES * NODES).for_each(|pair| self.gossip(pair / NODES, pair % NODES));
    }

    fn delete_and_purge(&mut self) {
        self.write(0, 0, true, Some(0), 9);
        self.spread();
        (0..NODES).for_each(|at| self.purge(at));
    }
}

/// Rows 56 to 59: the origin loses power before a put is synced. It accepts another put, and a
/// client deletes the versions that it reads there.
pub fn crash_of_a_minter(minter: Minter, dress: Dress) -> Check {
    let mut world = World::new(Siblings, dress);
    let synced = world.nodes[0].clone();
    world.write(0, 0, false, None, 1);
    match minter {
        Minter::Strict => world.ops.clear(),
        Minter::SendsEarly | Minter::HasNoMark => {
            (1..NODES).try_for_each(|to| world.deliver(0, to))?
        }
    }
    world.nodes[0] = synced;
    if minter != Minter::HasNoMark {
        world.nodes[0].counter = MARK;
        world.nodes[0].clocks.minted_up_to(MARK);
    }
    world.check()?;
    world.write(0, 0, false, None, 2);
    world.write(0, 0, true, Some(0), 3);
    world.spread();
    world.check()?;
    world.heal()
}

/// Row 8: two disks are restored in turn from before a delete, and the second pulls from the first.
pub fn absence_at_second_hand(dress: Dress) -> Check {
    let mut world = World::with_put(Siblings, dress);
    let images = world.nodes.clone();
    world.delete_and_purge();
    world.image = Some((2, images[2].clone()));
    world.lose_disk(2, 0, |_| Ok(()))?;
    world.image = Some((1, images[1].clone()));
    world.replace_disk(1);
    world.pull(1, 2, false);
    world.check()?;
    world.heal()
}

/// Row 10: a replica with a tombstone is wiped, another purges, and the deleted put arrives late at
/// the first.
pub fn gossip_before_a_wipe(survives: bool) -> Check {
    let mut world = World::with_put(Siblings, PLAIN);
    world.write(0, 0, true, Some(0), 2);
    world.spread();
    let old = world.nodes[1].clone();
    world.replace_disk(1);
    if survives {
        let new = world.present()[1];
        world.nodes[0]
            .views
            .record(new, old.clocks.seen(), old.counter, old.hybrid);
    }
    world.purge(0);
    world.deliver(0, 1)?;
    let mut read = world.held(0, 0);
    read.join(&world.held(1, 0));
    match read.siblings().iter().all(|one| one.is_dead(0)) {
        true => world.heal(),
        false => Err("write 0 is read again".to_owned()),
    }
}

/// Row 19: a replica is wiped after a purge and asked to mint in the role `role`.
pub fn mint_after_a_wipe(role: Role) -> Check {
    let mut world = World::with_put(LastWriteWins, PLAIN);
    world.delete_and_purge();
    world.replace_disk(2);
    let minter = role.may_mint(LastWriteWins).map_or(0, |()| 2);
    world.write(minter, 0, false, None, 2);
    world.heal()
}

/// Row 21: a replica is wiped after it attests a closed incarnation and before that incarnation is
/// settled.
pub fn newcomer_at_a_settling(dress: Dress) -> Check {
    let mut world = World::with_put(Siblings, dress);
    world.lose_disk(0, 0, |_| Ok(()))?;
    let (gone, with) = (world.gone[0], world.present());
    world.replace_disk(2);
    for node in &mut world.nodes {
        node.clocks.settle(gone, None, &with);
    }
    world.check()?;
    world.heal()
}

/// Row 73: a replica silently rolls back to a purged put, and another rebuilds from it first. The
/// third replica then scrubs.
pub fn rebuilt_from_a_liar(second_is_full: bool) -> Check {
    let mut world = World::with_put(LastWriteWins, PLAIN);
    let put = world.held(1, 0);
    world.delete_and_purge();
    world.put_back(1, 0, put);
    world.replace_disk(2);
    world.pull(2, 1, true);
    world.pull(2, 0, second_is_full);
    let [held, others @ ..] = [0, 1, 2].map(|at| world.held(at, 0));
    let seen = world.nodes[0].clocks.seen();
    match scrub::judge((&held, seen), &others, LastWriteWins, 0)
        .lost
        .is_empty()
    {
        true => Ok(()),
        false => Err("write 0 is taken back".to_owned()),
    }
}
