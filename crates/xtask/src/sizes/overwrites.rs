//! The bytes that sustained synced overwrites send to a device, beside RocksDB's `db_bench`.
//!
//! Each engine gets a new ext4 file system on a loop device, whose counter includes the log, its
//! padding and the file system's journal. The engine stores all keys, and overwrites as many random
//! ones to reach its steady shape. The counted pass ends with a flush and the compactions that are due.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::{device, driver};
use crate::process;
use crate::system::mount::{self, Mounted};

/// A key of 16 bytes and a value of 1,000.
const PAIR_LEN: f64 = 1016.0;
/// The image is sparse. On a smaller disk, Ringwood would shrink its memtables.
const DISK_MEGABYTES: u64 = 24_000;
/// The puts per sync while the store reaches its steady shape.
const WARM_UP_GROUP: u32 = 1000;
/// The equivalents of Ringwood's defaults.
const ROCKSDB_FLAGS: &str = "--key_size=16 --value_size=1000 --compression_ratio=0.5 \
    --compression_type=lz4 --bloom_bits=10 --block_size=4096 --write_buffer_size=67108864 \
    --level_compaction_dynamic_level_bytes --max_background_jobs=2 --sync";

#[derive(clap::Args)]
pub(super) struct Arguments {
    /// Number of keys.
    #[arg(long, default_value_t = 2_000_000)]
    keys: u32,
    /// Number of counted overwrites.
    #[arg(long, default_value_t = 4_000_000)]
    puts: u32,
    /// Number of puts that share a sync, as those of concurrent clients do.
    #[arg(long, default_value_t = 32)]
    group: u32,
    /// The engines to run.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "ringwood,separated,rocksdb"
    )]
    engines: Vec<Engine>,
    /// RocksDB's benchmark program, from Debian's `rocksdb-tools`.
    #[arg(long, default_value = "db_bench")]
    db_bench: PathBuf,
    #[command(flatten)]
    driver: driver::Source,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Engine {
    /// A standalone node with its defaults.
    Ringwood,
    /// A node with `storage.separate_values_from=512B`.
    Separated,
    Rocksdb,
}

pub(super) fn run(root: &Path, arguments: &Arguments) -> Result<()> {
    if !mount::is_in_namespace() {
        return mount::enter_namespace();
    }
    let driver = arguments.driver.build(root)?;
    let &Arguments {
        keys, puts, group, ..
    } = arguments;
    for engine in &arguments.engines {
        let directory = tempfile::tempdir()?;
        let mounted = Mounted::new(directory.path(), "ext4", DISK_MEGABYTES)?;
        // ext4 would otherwise zero its inode tables in the background, which the device counts.
        // Discards keep the image small, and do not count as writes.
        process::run(
            Command::new("mount")
                .arg("-oremount,noinit_itable,discard")
                .arg(&mounted.at),
        )?;
        let data = mounted.at.join("data");
        let overwrite = |puts, group, seed| match engine {
            Engine::Rocksdb => db_bench(arguments, &data, "overwrite", [puts, group, seed]),
            _ => process::run(&mut driver.command(&data, "overwrite", &[keys, puts, group, seed])),
        };
        match engine {
            Engine::Ringwood => process::run(&mut driver.command(&data, "fill", &[keys, 4096])),
            Engine::Separated => process::run(&mut driver.command(&data, "fill", &[keys, 512])),
            Engine::Rocksdb => db_bench(arguments, &data, "fillseq", [keys, WARM_UP_GROUP, 1]),
        }?;
        overwrite(keys, WARM_UP_GROUP, 100)?;
        let written = || device::sync(&data).and_then(|()| device::counters(&data));
        let before = written()?.written_bytes;
        let began = Instant::now();
        overwrite(puts, group, 200)?;
        let bytes = written()?.written_bytes - before;
        let figures = json!({
            "engine": format!("{engine:?}"),
            "written_per_byte": bytes as f64 / (f64::from(puts) * PAIR_LEN),
            "seconds": began.elapsed().as_secs(),
            "disk_bytes": process::bytes_below(&data),
        });
        println!("{figures}");
    }
    Ok(())
}

fn db_bench(
    arguments: &Arguments,
    data: &Path,
    workload: &str,
    [puts, group, seed]: [u32; 3],
) -> Result<()> {
    let output = Command::new(&arguments.db_bench)
        .args(ROCKSDB_FLAGS.split(' '))
        .arg(format!("--benchmarks={workload},flush,waitforcompaction"))
        .arg(format!("--db={}", data.display()))
        .arg(format!("--use_existing_db={}", data.exists()))
        .arg(format!("--num={}", arguments.keys))
        .arg(format!("--writes={puts}"))
        .arg(format!("--batch_size={group}"))
        .arg(format!("--seed={seed}"))
        .output()
        .context("cannot start db_bench; install rocksdb-tools or pass --db-bench")?;
    ensure!(output.status.success(), "db_bench failed: {output:?}");
    Ok(())
}
