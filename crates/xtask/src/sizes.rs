//! `cargo xtask sizes`: measures the large configurations in `docs/internals/scale.md`.
//!
//! Each part prints lines of JSON. A part fails on a wrong or failed response, but not on a slow one.

mod device;
mod driver;
mod keys;
mod nodes;
mod overwrites;

use std::path::Path;

use anyhow::Result;

use crate::process;

/// `cargo xtask sizes`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    part: Part,
}

#[derive(clap::Subcommand)]
enum Part {
    /// Load up to a billion keys into one node, kill it, and measure its start and its reads.
    Keys(keys::Arguments),
    /// Count the messages and instructions per request on 3 to 24 nodes.
    Nodes(nodes::Arguments),
    /// Count the bytes that synced overwrites send to a device, beside RocksDB. Needs root.
    Overwrites(overwrites::Arguments),
    /// Measure latencies during a compaction on a simulated disk with 8 ms per seek.
    RotatingDisk {
        /// Number of keys, with values of 1 KB.
        #[arg(long, default_value_t = 1_000_000)]
        keys: u32,
        /// The values of `storage.background_rate` to compare, in MiB/s. 0 means no limit.
        #[arg(long, value_delimiter = ',', default_value = "0,4")]
        rates: Vec<u32>,
        #[command(flatten)]
        driver: driver::Source,
    },
}

pub(crate) fn run(root: &Path, arguments: &Arguments) -> Result<()> {
    match &arguments.part {
        Part::Keys(arguments) => keys::run(root, arguments),
        Part::Nodes(arguments) => nodes::run(root, arguments),
        Part::Overwrites(arguments) => overwrites::run(root, arguments),
        Part::RotatingDisk {
            keys,
            rates,
            driver,
        } => {
            let driver = driver.build(root)?;
            rates.iter().try_for_each(|&rate| {
                let directory = tempfile::tempdir()?;
                process::run(&mut driver.command(directory.path(), "compaction", &[*keys, rate]))
            })
        }
    }
}
