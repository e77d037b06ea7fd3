//! The workloads of `cargo xtask sizes` that run a node inside the process.
//!
//! They use the node's request path and the engine, without HTTP. `xtask` passes the arguments.

#![allow(clippy::disallowed_methods)] // measures real time

mod compaction;
mod load;
mod overwrite;
mod rotating_disk;
mod store;

use ringwood_node::NodeConfig;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const USAGE: &str = "usage: sizes DIR (load KEYS | fill KEYS SEPARATE_FROM \
    | overwrite KEYS PUTS GROUP SEED | compaction KEYS MIB_PER_SECOND)";

fn main() -> Result<()> {
    let arguments = Vec::from_iter(std::env::args());
    let [_, directory, workload, numbers @ ..] = &arguments[..] else {
        return Err(USAGE.into());
    };
    let numbers = numbers.iter().map(|number| Ok(number.parse()?));
    let numbers = numbers.collect::<Result<Vec<u32>>>()?;
    let config = NodeConfig::new(directory);
    match (workload.as_str(), &numbers[..]) {
        ("load", &[keys]) => load::run(config, keys),
        ("fill", &[keys, separate_from]) => overwrite::fill(config, keys, separate_from),
        ("overwrite", &[keys @ 1..=u32::MAX, puts, group @ 1..=u32::MAX, seed]) => {
            overwrite::run(config, keys, puts, group, seed)
        }
        ("compaction", &[keys @ 1..=u32::MAX, rate]) => compaction::run(config, keys, rate),
        _ => Err(USAGE.into()),
    }
}
