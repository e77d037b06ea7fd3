//! One seeded run: a store is opened several times, and each session ends with a close, a kill or a
//! power failure.

use std::panic::{AssertUnwindSafe, catch_unwind};

use ringwood_env::FaultPlan;
use ringwood_env::faulty::{BadSector, Operation};

use super::coverage::Coverage;
use super::draw;
use super::fetches::Fetches;
use super::model::Restart;
use super::world::{Kept, Violation, World, violation};

/// The parameters of a run.
#[derive(Clone, Debug)]
pub struct Schedule {
    pub seed: u64,
    /// The disk call of the first session at which the power fails. If `None`, faults are random.
    pub crash_at: Option<u64>,
    /// A bug injected into the disk.
    pub plant: FaultPlan,
}

/// The result of a run.
pub struct Outcome {
    pub coverage: Coverage,
    /// The number of disk calls.
    pub operations: u64,
    /// A report of the violation, with the seed and the operations performed.
    pub violation: Option<String>,
}

impl Schedule {
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            crash_at: None,
            plant: FaultPlan::default(),
        }
    }

    pub fn run(&self) -> Outcome {
        let world = World::new(self.seed, 60, self.plant.clone());
        watched(world, format!("{self:?}"), |world| match self.crash_at {
            Some(n) => one_life(world, n),
            None => lives(world),
        })
    }
}

/// Runs `steps` steps without I/O errors, with occasional restarts.
pub fn without_faults(seed: u64, keys_max: u64, steps: u64) -> Outcome {
    let world = World::new(seed, keys_max, FaultPlan::default());
    watched(world, format!("seed {seed}"), |world| {
        world.open(Restart::Process)?;
        let mut left = steps;
        while left > 0 {
            let steps = left.min(1 + world.random.below(2000));
            let mut fetches = Fetches::new(seed ^ left);
            for _ in 0..steps {
                world.step()?;
                fetches.step(world)?;
            }
            drop(fetches);
            left -= steps;
            world.check_all(None)?;
            end(world)?;
        }
        Ok(())
    })
}

/// Runs `run`, and reports any violation or panic.
pub fn watched(mut world: World, name: String, run: impl FnOnce(&mut World) -> Kept) -> Outcome {
    let ran = catch_unwind(AssertUnwindSafe(|| run(&mut world)));
    let ran = ran.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|s| (*s).to_owned()));
        violation(format!("panic: {}", text.unwrap_or_default()))
    });
    Outcome {
        operations: world.disk.operations(),
        violation: ran.err().map(|broken| report(&world, &name, &broken)),
        coverage: world.coverage,
    }
}

fn report(world: &World, name: &str, Violation(what): &Violation) -> String {
    let last =
        |lines: Vec<String>, count: usize| lines[lines.len().saturating_sub(count)..].join("\n");
    let calls = world.disk.trace().iter().map(ToString::to_string).collect();
    format!(
        "{name}\n{what}\n--- done:\n{}\n--- calls:\n{}\n",
        last(world.log.clone(), 400),
        last(calls, 60)
    )
}

/// Runs one session in which the power fails at disk call `n`. Callers loop over `n`.
fn one_life(world: &mut World, n: u64) -> Kept {
    world.plan(FaultPlan::crash_at(n));
    match ringwood_lsm::Db::open(world.keys.for_store(world.options.clone())) {
        Ok(db) => world.db = Some(db),
        Err(_) if world.disk.is_crashed() => {}
        Err(error) => return violation(format!("it cannot be created: {error}")),
    }
    for _ in 0..60 {
        if world.is_down() {
            break;
        }
        world.step()?;
    }
    world
        .coverage
        .note_if(world.disk.is_crashed(), "crashes at a planned call");
    power_cut_twice(world)
}

fn lives(world: &mut World) -> Kept {
    world.open(Restart::Power)?;
    for _ in 0..1 + world.random.below(4) {
        let ops = draw::skewed(&world.random, 150) * world.habits.endurance;
        live(world, ops)?;
        end(world)?;
    }
    world.restart(Restart::Power);
    world.open(Restart::Power)?;
    power_cut_twice(world)
}

/// Checks that two recoveries in a row yield the same state.
pub fn power_cut_twice(world: &mut World) -> Kept {
    for _ in 0..2 {
        world.restart(Restart::Power);
        world.open(Restart::Power)?;
    }
    world.check_all(None)
}

/// Plans a random fault, and runs `ops` steps or until the store is down.
pub fn live(world: &mut World, ops: u64) -> Kept {
    let fault = world.random.below(11);
    let disk_fills = fault == 9;
    match fault {
        0..6 => {
            let at = draw::skewed(&world.random, 8 * ops);
            world.plan(FaultPlan::crash_at(at));
        }
        6 | 7 => {
            let mut plan = draw::failures(&world.random);
            if world.random.chance(0.3) {
                plan.crash_at = Some(draw::skewed(&world.random, 8 * ops));
            }
            world.say(format!("planned: {plan:?}"));
            world.plan(plan);
        }
        9 => fill_disk(world),
        10 => spoil_a_sector(world),
        _ => {}
    }
    for _ in 0..ops {
        world.step()?;
        if world.is_down() {
            break;
        }
    }
    if disk_fills && !world.is_down() {
        room_returns(world)?;
    }
    if world.is_down() && !world.disk.is_crashed() {
        check_read_only(world)?;
    }
    Ok(())
}

fn fill_disk(world: &mut World) {
    let path = std::path::Path::new("");
    let huge = 1 << 40;
    world.disk.set_capacity(Some(huge));
    let free = ringwood_env::Disk::available_space(&world.disk, path).unwrap_or(huge);
    let left = draw::skewed(&world.random, 200 << 10);
    world.disk.set_capacity(Some(huge - free + left));
    world.faults_planned = true;
    world.say(format!("{left} bytes are left on the disk"));
}

/// Makes a sector of a random table or value log unreadable until the next restart.
fn spoil_a_sector(world: &mut World) {
    let is_table = |path: &String| {
        path.starts_with("store/") && (path.ends_with(".sst") || path.ends_with(".vlog"))
    };
    let tables: Vec<_> = world.disk.paths().into_iter().filter(is_table).collect();
    if tables.is_empty() {
        return;
    }
    let path = world.random.pick(&tables).clone();
    let len = world.disk.read_file(&path).map_or(0, |bytes| bytes.len());
    let offset = world.random.below(1 + len as u64);
    world.say(format!("a sector of {path} is bad, at {offset}"));
    world.plan(FaultPlan {
        bad_sectors: vec![BadSector { path, offset }],
        ..FaultPlan::default()
    });
    world.coverage.note("lives with a bad sector");
}

/// E4: writes resume automatically when space is free again.
fn room_returns(world: &mut World) -> Kept {
    let was_full = world.db().statistics().disk_full;
    world.disk.set_capacity(None);
    world.faults_planned = false;
    world.say("the disk has room again");
    world.run_all_jobs()?;
    for _ in 0..5 {
        world.step()?;
    }
    world
        .coverage
        .note_if(was_full, "writes resumed on a disk that was full");
    Ok(())
}

/// E4: a failed store rejects writes and still returns correct reads.
fn check_read_only(world: &mut World) -> Kept {
    world.coverage.note("stores that refused writes");
    for _ in 0..5 {
        world.step()?;
    }
    world.check_all(None)
}

pub fn end(world: &mut World) -> Kept {
    let closes = !world.is_down() && world.random.chance(0.4);
    let closed = closes && world.close()?;
    world.coverage.note_if(closed, "closed in order");
    // After a failed directory sync, a file system accepts no changes until it is remounted.
    let must_cut = world.disk.is_crashed() || world.has_failed(Operation::SyncDir, "");
    let restart = if must_cut || world.random.chance(0.5) {
        Restart::Power
    } else {
        Restart::Process
    };
    if restart == Restart::Process {
        let [any, log] = ["", ".log"].map(|suffix| world.has_failed(Operation::Sync, suffix));
        let coverage = &mut world.coverage;
        coverage.note_if(any, "processes restarted after a failed sync");
        coverage.note_if(log, "processes restarted after a failed sync of the log");
    }
    world.restart(restart);
    world.open(restart)
}
