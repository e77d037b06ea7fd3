//! Does the engine stay within its budget? Loads, compacts, scans, reads and overwrites, and watches
//! the process's resident memory all the while.

use std::ops::Bound::Unbounded;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use ringwood_lsm::{Db, Durability, Keyspace, KeyspaceOptions, Options, ReadOptions};

use crate::workload::{Draw, VALUE_LEN, fill_value, present_key, shuffled};

#[derive(clap::Args)]
pub struct Trial {
    #[arg(long, default_value_t = 5_000_000)]
    entries: u64,
    /// From 4 KiB on, values lie in value logs.
    #[arg(long, default_value_t = VALUE_LEN)]
    value_len: usize,
    #[arg(long, default_value_t = 512)]
    budget_mib: usize,
    #[arg(long, default_value = "target/memory-scratch")]
    scratch: PathBuf,
}

impl Trial {
    pub fn run(&self) -> Result<()> {
        std::fs::remove_dir_all(&self.scratch).ok();
        let result = self.phases();
        std::fs::remove_dir_all(&self.scratch).ok();
        result
    }

    fn phases(&self) -> Result<()> {
        let db = Db::open(Options {
            memory_budget: self.budget_mib << 20,
            ..Options::new(&self.scratch)
        })?;
        let keyspace = db.create_keyspace("bench", KeyspaceOptions::default())?;
        let phase = |name, work: &dyn Fn() -> Result<()>| phase(self.budget_mib, name, work);
        let some = (self.entries / 5).max(1);
        let write = || self.write(&keyspace, some);
        let read = || self.read(&keyspace, some);

        phase("load", &|| self.write(&keyspace, self.entries))?;
        phase("compact", &|| Ok(keyspace.compact()?))?;
        phase("scan", &|| self.scan(&keyspace))?;
        phase("random reads", &read)?;
        // The cache is full by now, and has to give way. An allocator keeps memory for each thread.
        phase("overwrite", &write)?;
        phase("two writers", &|| side_by_side([&write, &write]))?;
        phase("two readers", &|| side_by_side([&read, &read]))?;
        phase("one of each", &|| {
            (0..5).try_for_each(|_| side_by_side([&write, &read]))
        })?;
        println!("accounted: {:?}", db.statistics().memory);
        Ok(db.close()?)
    }

    fn write(&self, keyspace: &Keyspace, count: u64) -> Result<()> {
        let mut draw = Draw::new(1);
        let mut value = vec![0; self.value_len];
        for i in 0..count {
            fill_value(&mut draw, &mut value);
            let key = present_key(shuffled(i, self.entries));
            keyspace.put(&key, &value, Durability::Buffered)?;
        }
        Ok(())
    }

    fn scan(&self, keyspace: &Keyspace) -> Result<()> {
        let mut iter = keyspace.range((Unbounded, Unbounded), &ReadOptions::default())?;
        iter.seek_to_first()?;
        let mut seen = 0;
        while iter.valid() {
            let len = iter.value().len();
            ensure!(len == self.value_len, "a value has {len} bytes");
            seen += 1;
            iter.next()?;
        }
        ensure!(seen == self.entries, "the scan saw {seen} pairs");
        Ok(())
    }

    fn read(&self, keyspace: &Keyspace, count: u64) -> Result<()> {
        let mut draw = Draw::new(2);
        for _ in 0..count {
            let key = present_key(draw.below(self.entries));
            ensure!(keyspace.get(&key)?.is_some(), "one is missing");
        }
        Ok(())
    }
}

fn side_by_side(work: [&(dyn Fn() -> Result<()> + Sync); 2]) -> Result<()> {
    std::thread::scope(|scope| {
        let threads = work.map(|work| scope.spawn(work));
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().expect("a worker panicked"))
    })
}

/// Runs a phase and prints its time and the peak of resident memory in it.
fn phase(budget_mib: usize, name: &str, work: impl FnOnce() -> Result<()>) -> Result<()> {
    let stop = AtomicBool::new(false);
    let begin = Instant::now();
    let (result, peak) = std::thread::scope(|scope| {
        let watcher = scope.spawn(|| {
            let mut peak = 0;
            while !stop.load(Ordering::Relaxed) {
                peak = peak.max(resident_bytes().unwrap_or(0));
                std::thread::sleep(Duration::from_millis(5));
            }
            peak
        });
        let result = work();
        stop.store(true, Ordering::Relaxed);
        (result, watcher.join().expect("the watcher panicked"))
    });
    let ratio = peak as f64 / (budget_mib << 20) as f64;
    println!(
        "{name:<14} {:>6.1} s  peak RSS {:>5} MiB = {ratio:.3} of the budget",
        begin.elapsed().as_secs_f64(),
        peak >> 20
    );
    result
}

fn resident_bytes() -> Result<u64> {
    let statm = std::fs::read_to_string("/proc/self/statm")?;
    let pages: u64 = statm
        .split(' ')
        .nth(1)
        .context("statm has two fields")?
        .parse()?;
    Ok(pages * 4096)
}
