//! The Redis loads on ten times as much data as the storage engine has memory.
//!
//! The page cache is not limited. Run the benchmark in a memory cgroup to measure the disk as well.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::path::Path;

use anyhow::Result;
use ringwood_bench_report::cluster::{KVROCKS, Row};

use super::{Arguments, Load, VALUE_LEN, fill, start_builds};
use crate::cluster::Program;
use crate::targets::system::System;

const MEMORY_MIB: u64 = 64;
const KEYS: u64 = 10 * (MEMORY_MIB << 20) / VALUE_LEN as u64;

pub(in crate::targets) fn measure(
    arguments: &Arguments,
    builds: &[(String, &Path)],
    directory: &Path,
) -> Result<Vec<Row>> {
    let budget = format!("storage.memory_budget={MEMORY_MIB}MiB");
    let mut servers = start_builds(builds, directory, &["--set", &budget])?;
    if let Some(binary) = arguments
        .kvrocks
        .as_ref()
        .filter(|_| !arguments.only_ringwood)
    {
        // Half of the memory is the cache, and the rest is four write buffers.
        let [cache, buffer] = [MEMORY_MIB / 2, MEMORY_MIB / 8].map(|mib| mib.to_string());
        let flags = [
            "--rocksdb.block_cache_size",
            &cache,
            "--rocksdb.write_buffer_size",
            &buffer,
        ];
        let system = System::start(KVROCKS, Program::Kvrocks, binary, 1, directory, &flags)?;
        let address = system.cluster.address(0);
        servers.push((system, address));
    }
    for (_, address) in &servers {
        fill(*address, KEYS, incompressible)?;
    }
    let mut rows = Vec::new();
    for (name, command) in [
        ("get-on-disk", "get"),
        ("set-on-disk", "set"),
        (
            "hset-on-disk",
            "hset key:__rand_int__:hash field:__rand_int__ value",
        ),
    ] {
        rows.extend(arguments.compare_load(Load::new(name, command, KEYS), &servers)?);
    }
    Ok(rows)
}

fn incompressible(key: &str) -> Vec<u8> {
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    (0..VALUE_LEN / 8)
        .flat_map(|at| hasher.hash_one((key, at)).to_le_bytes())
        .collect()
}
