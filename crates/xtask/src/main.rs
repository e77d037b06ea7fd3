//! Development tasks: `cargo xtask test`, `cargo xtask tidy`, the compatibility checks, and long
//! tests that drive the real binary.
//!
//! No crate depends on this one, and it is not shipped. It therefore uses `std::fs` and the system
//! clock directly instead of `ringwood-env`.
#![allow(clippy::disallowed_methods)]

mod binary;
mod cargo;
mod changelog;
mod consensus;
mod count;
mod engine;
mod lint_new;
mod load;
mod mutants;
mod noise;
mod package;
mod process;
mod redis_test;
mod release;
mod scale;
mod screens;
mod server;
mod sim;
mod sizes;
mod suite;
mod surface;
mod system;
mod terminal;
mod tidy;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Result;
use clap::{Parser, Subcommand};
use ringwood_testkit::http;

#[derive(Parser)]
#[command(name = "cargo xtask", about = "Development tasks for Ringwood")]
struct Arguments {
    #[command(subcommand)]
    chore: Chore,
}

#[derive(Subcommand)]
enum Chore {
    /// Check the rules that the compiler cannot: dependency direction, documents, invariants.
    Tidy,
    /// Run the quick tests, or all tests with `--full`. Uses nextest if it is installed.
    Test(suite::Arguments),
    /// Run rustfmt and clippy on the new files of bench/, fuzz/ and models/.
    LintNew,
    /// Check that the changelog explains each removed command, flag, key, route, field, error code or metric.
    Surface(surface::Arguments),
    /// Check the API of the public libraries against the previous release.
    Semver {
        /// Only list the libraries that are checked.
        #[arg(long)]
        list: bool,
    },
    /// Package the shipped crates, and check or install the binary from the packages.
    Package(package::Arguments),
    /// Build a Debian package, and print its path.
    Deb(package::deb::Arguments),
    /// Build a release: an archive, a Debian package, a wheel, an image and the clients' packages.
    Dist(package::dist::Arguments),
    /// Run the engine's crash oracle, its model test and its injected bugs at length.
    Crash(engine::Crash),
    /// Corrupt every byte of every kind of file, one at a time, and read the store.
    Flip(engine::Flip),
    /// Simulate power failures under many threads, and check the recovered data.
    Power(engine::Power),
    /// Use one store from many threads, and compare it with models.
    Threads(engine::Threads),
    /// Mutate critical code, one change at a time, and list the mutants that no test detects.
    Mutants(mutants::Arguments),
    /// Test Raft by random simulation and exhaustive search, and with injected bugs.
    Consensus(consensus::Arguments),
    /// Simulate single protocols on large clusters.
    Scale(scale::Arguments),
    /// Measure a billion keys, 24 nodes, sustained overwrites or a rotating disk.
    Sizes(sizes::Arguments),
    /// Simulate whole clusters from seeds.
    Sim(sim::Arguments),
    /// Run real applications on a secured cluster while an operator follows the manual.
    Drill(system::drill::Arguments),
    /// Import a real directory tree while the server is killed repeatedly.
    KillTest(system::kill_test::Arguments),
    /// Kill, pause, partition and wipe the nodes of a real cluster while clients check every response.
    RingTest(system::ring_test::Arguments),
    /// Inject the faults of the ring test while clients transfer, compare-and-set and watch.
    StrongTest(system::ring_test::strong::Arguments),
    /// Split a namespace into 16 shards, by hash and by range, while nodes join and are killed.
    GrowthTest(system::ring_test::strong::growth::Arguments),
    /// Add a second region to a serving cluster, cut the link under load, and check all replicas.
    RegionTest(system::region_test::Arguments),
    /// Measure the put latency, the lag and the WAN traffic of two regions against one.
    RegionBench(system::region_test::bench::Arguments),
    /// Send random commands to Ringwood and to Valkey, and compare the replies.
    RedisTest(redis_test::Arguments),
    /// Move a million keys from Valkey into Ringwood and back, through RDB files.
    RdbTest(redis_test::round_trip::Arguments),
    /// Move a million keys from a Valkey under writes, with the importer killed once.
    MoveTest(redis_test::round_trip::Arguments),
    /// Move a shard ten times the memory budget, time failovers, and measure 1,024 idle shards.
    ShardTest(system::shard_test::Arguments),
    /// Upgrade a cluster of the previous release to this build, one node at a time, under load.
    UpgradeTest(system::ring_test::upgrade::Arguments),
    /// Found, rebalance and scan a cluster of 4,096 partitions, and measure its idle CPU use.
    PartitionTest(system::partition_test::Arguments),
    /// Stream a large value through five nodes while one is killed, and check memory and disk space.
    LargeTest(system::large_test::Arguments),
    /// Measure memory and latency while clients send or read very slowly.
    AttackTest(system::attack_test::Arguments),
    /// Load a cluster in every protocol, and check that each node fits into a container of 256 MiB.
    MemoryTest(system::memory_test::Arguments),
    /// Check the defence against DNS rebinding with a real browser.
    BrowserTest(system::browser_test::Arguments),
    /// Fill small file systems and empty them with deletes, repeatedly.
    FullDiskTest(system::full_disk_test::Arguments),
    /// Kill a server with gigabytes of data during writes, and time its restarts.
    StartTest(system::start_test::Arguments),
    /// Count the instructions, allocations and clock reads per request, and compare with earlier builds.
    Count(count::Arguments),
    /// Measure the CPU and memory of an idle server, also with thousands of open connections.
    IdleTest(system::idle_test::Arguments),
    /// Run commands on terminals of 80 and 120 columns, and save the screens in docs/screens.
    Screens(screens::Arguments),
}

fn main() -> ExitCode {
    match run(Arguments::parse().chore) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(chore: Chore) -> Result<()> {
    match chore {
        Chore::Tidy => tidy::run(&root()),
        Chore::Test(arguments) => suite::run(&root(), &arguments),
        Chore::LintNew => lint_new::run(&root()),
        Chore::Surface(arguments) => surface::run(&root(), &arguments),
        Chore::Semver { list } => release::check_semver(&root(), list),
        Chore::Package(arguments) => package::run(&root(), &arguments),
        Chore::Deb(arguments) => package::deb::run(&root(), &arguments),
        Chore::Dist(arguments) => package::dist::run(&root(), arguments),
        Chore::UpgradeTest(arguments) => system::ring_test::upgrade::run(&root(), &arguments),
        Chore::Crash(arguments) => engine::crash(&root(), &arguments),
        Chore::Flip(arguments) => engine::flip(&root(), &arguments),
        Chore::Power(arguments) => engine::power(&root(), &arguments),
        Chore::Threads(arguments) => engine::threads(&root(), &arguments),
        Chore::Mutants(arguments) => mutants::run(&root(), &arguments),
        Chore::Consensus(arguments) => consensus::run(&root(), &arguments),
        Chore::Sim(arguments) => sim::run(&root(), &arguments),
        Chore::Scale(arguments) => scale::run(&root(), &arguments),
        Chore::Sizes(arguments) => sizes::run(&root(), &arguments),
        Chore::Drill(arguments) => system::drill::run(&root(), arguments),
        Chore::KillTest(arguments) => system::kill_test::run(&root(), &arguments),
        Chore::RingTest(arguments) => system::ring_test::run(&root(), &arguments),
        Chore::StrongTest(arguments) => system::ring_test::strong::run(&root(), &arguments),
        Chore::GrowthTest(arguments) => system::ring_test::strong::growth::run(&root(), &arguments),
        Chore::RegionTest(arguments) => system::region_test::run(&root(), &arguments),
        Chore::RegionBench(arguments) => system::region_test::bench::run(&root(), &arguments),
        Chore::RedisTest(arguments) => redis_test::run(&root(), &arguments),
        Chore::MoveTest(arguments) => redis_test::live_move::run(&root(), &arguments),
        Chore::RdbTest(arguments) => redis_test::round_trip::run(&root(), &arguments),
        Chore::ShardTest(arguments) => system::shard_test::run(&root(), &arguments),
        Chore::PartitionTest(arguments) => system::partition_test::run(&root(), &arguments),
        Chore::LargeTest(arguments) => system::large_test::run(&root(), &arguments),
        Chore::AttackTest(arguments) => system::attack_test::run(&root(), &arguments),
        Chore::MemoryTest(arguments) => system::memory_test::run(&root(), &arguments),
        Chore::BrowserTest(arguments) => system::browser_test::run(&root(), &arguments),
        Chore::FullDiskTest(arguments) => system::full_disk_test::run(&root(), &arguments),
        Chore::StartTest(arguments) => system::start_test::run(&root(), &arguments),
        Chore::Count(arguments) => count::run(&root(), &arguments),
        Chore::IdleTest(arguments) => system::idle_test::run(&root(), &arguments),
        Chore::Screens(arguments) => screens::run(&root(), &arguments),
    }
}

/// The root of the workspace this program was built in.
fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}
