//! The simulator's command line, for example `cargo run -p ringwood-sim --release -- --seed 42`.

use std::num::NonZeroUsize;
use std::panic::catch_unwind;
use std::process::ExitCode;

use clap::Parser;
use ringwood_node::CoverageProbe;
use ringwood_sim::{DamageMix, Mix, PartialFault, Report, SECOND, Story, World};
use tracing_subscriber::EnvFilter;

/// Run deterministic cluster simulations.
#[derive(Parser)]
struct Arguments {
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Number of consecutive seeds to run.
    #[arg(long, default_value_t = 1)]
    count: u64,
    /// Simulated seconds of fault injection in each run. The default is 60.
    #[arg(long)]
    seconds: Option<u64>,
    /// Initial number of nodes, instead of the number drawn from the seed.
    #[arg(long, value_parser = clap::value_parser!(u8).range(3..))]
    nodes: Option<u8>,
    /// Give each node the lanes that it has with this many threads.
    #[arg(long)]
    threads: Option<NonZeroUsize>,
    /// Also run backups, prunes and restores. This changes the defaults to five nodes and 40
    /// seconds.
    #[arg(long)]
    backups: bool,
    /// Take a series of recovery points and incremental backups. It needs --backups or --strong.
    #[arg(long, conflicts_with = "large")]
    points: bool,
    /// With --points: also flush, drop and restore a namespace. Half of the seeds add --trash.
    #[arg(long, requires = "points", conflicts_with = "regions")]
    churn: bool,
    /// Let 24 clients share one key. This changes the defaults to three nodes and five seconds.
    #[arg(long, conflicts_with = "backups")]
    hot_key: bool,
    /// Give some nodes a slow disk, and let the coordinators choose replicas by their latency.
    #[arg(long)]
    slow_replicas: bool,
    /// Keep the data on the disk, complete its reads in any order, and scan with key indexes.
    #[arg(long)]
    cold_data: bool,
    /// Let a paused node stop the requests that it had begun.
    #[arg(long)]
    notices_pauses: bool,
    /// Run the clients of a strong namespace instead. This changes the defaults to at most five
    /// nodes and 15 seconds.
    #[arg(long, conflicts_with_all = ["backups", "hot_key"])]
    strong: bool,
    /// Also split the shards: by hash with an even seed, and by range with an odd one.
    #[arg(long, requires = "strong")]
    splits: bool,
    /// Always split by range, and also merge the shards that become empty.
    #[arg(long, requires = "splits")]
    merges: bool,
    /// Also keep past versions, and compare reads of the past with a model.
    #[arg(long, requires = "strong")]
    past: bool,
    /// Like --past, on one shard and with the nested transactions and the watches of etcd's protocol.
    #[arg(long, requires = "strong", conflicts_with_all = ["splits", "past"])]
    etcd: bool,
    /// Hold long leases while a strong namespace is converted, splits and changes its leaders.
    #[arg(long, conflicts_with_all = ["backups", "hot_key", "strong", "progress", "large", "regions", "ownerless_siblings", "tokens"])]
    long_leases: bool,
    /// Check the progress of a strong namespace under partial faults, of all kinds or of this one.
    /// This changes the defaults to at most five nodes and 30 seconds.
    #[arg(long, value_name = "FAULT", conflicts_with_all = ["backups", "hot_key", "strong", "large", "regions", "tokens"])]
    progress: Option<Option<PartialFault>>,
    /// Run clients of large values instead. This changes the defaults to at most five nodes and 30
    /// seconds.
    #[arg(long, conflicts_with_all = ["backups", "hot_key", "strong", "tokens"])]
    large: bool,
    /// With --large: also change the TTLs of large values and of sessions, during puts and deletes.
    #[arg(long, requires = "large", conflicts_with = "damage")]
    extensions: bool,
    /// Spread the nodes over two regions, with WAN delay and cuts. This changes the defaults to six
    /// to eight nodes and 45 seconds. With --strong, it lasts 25 seconds and also moves the home.
    #[arg(long, conflicts_with_all = ["backups", "hot_key", "nodes"])]
    regions: bool,
    /// Lose two nodes of each site at the end, and make the survivors a new cluster.
    #[arg(long, conflicts_with_all = ["backups", "large", "progress", "tokens"])]
    recover: bool,
    /// Write siblings, sets and counters while all their replicas are down. This changes the defaults
    /// to five or six nodes and 30 seconds.
    #[arg(long, conflicts_with_all = ["backups", "hot_key", "strong", "progress", "large"])]
    ownerless_siblings: bool,
    /// Give counters a TTL, and also delete and set them. This limits the faults to 30 seconds.
    #[arg(long, conflicts_with_all = ["backups", "hot_key", "strong", "progress", "large"])]
    expiring_counters: bool,
    /// Also flip bits and fail reads, which the nodes must heal. This limits the faults to 30 seconds.
    #[arg(long, conflicts_with_all = ["progress", "long_leases", "recover"])]
    damage: bool,
    /// Give the nodes small disks of unequal size, and let them fail, return, join and leave.
    #[arg(long, conflicts_with_all = ["backups", "strong", "progress", "long_leases", "large", "regions", "recover", "damage"])]
    limited_disks: bool,
    /// Also copy the eventual namespaces from their changes, and check the copies.
    #[arg(long, conflicts_with_all = ["strong", "progress", "long_leases", "large", "expiring_counters"])]
    feed: bool,
    /// Run planned switches or, with an even seed, changes of mode instead. This changes the defaults to at most
    /// four nodes and 25 seconds.
    #[arg(long, conflicts_with_all = ["backups", "hot_key", "strong", "progress", "long_leases", "large", "regions", "recover", "ownerless_siblings", "expiring_counters", "damage", "limited_disks", "feed", "tokens", "trash"])]
    switches: bool,
    /// Also create and revoke tokens.
    #[arg(long, conflicts_with = "strong")]
    tokens: bool,
    /// Also drop the clients' namespace and bring it back.
    #[arg(long, conflicts_with_all = ["backups", "progress", "long_leases", "regions"])]
    trash: bool,
    /// Print the configuration, the events and the report of each run.
    #[arg(long)]
    explain: bool,
    /// Limit the requests and partitions printed to those of the key with this number.
    #[arg(long, requires = "explain")]
    key: Option<u64>,
}

impl Arguments {
    fn world(&self, seed: u64) -> World {
        let mut mix = Mix::draw(seed);
        if self.backups {
            mix = mix.with_backups();
        }
        if self.slow_replicas {
            mix = mix.with_slow_replicas();
        }
        if self.hot_key {
            mix = mix.with_hot_key();
        }
        if self.strong {
            mix = mix.with_strong();
        }
        if self.splits {
            mix = mix.with_splits();
        }
        if self.merges {
            mix = mix.with_merges();
        }
        if self.points && (self.backups || self.strong) {
            mix = match self.churn {
                true => mix.with_churn(),
                false => mix.with_points(),
            };
        }
        if self.long_leases {
            mix = mix.with_long_leases();
        }
        if let Some(fault) = self.progress {
            mix = mix.with_partial_faults(fault.map_or(PartialFault::all(), PartialFault::only));
        }
        if self.extensions {
            mix = mix.with_extensions();
        } else if self.large {
            mix = mix.with_large_values();
        }
        if self.ownerless_siblings {
            mix = mix.with_ownerless_siblings();
        }
        if self.expiring_counters {
            mix = mix.with_expiring_counters();
        }
        if self.regions {
            mix = mix.with_regions();
        }
        if self.damage {
            mix = mix.with_damage();
        }
        if self.etcd {
            mix = mix.with_etcd();
        }
        if self.past {
            mix = mix.with_past();
        }
        if self.limited_disks {
            mix = mix.with_limited_disks();
        }
        if self.feed {
            mix = mix.with_feed();
        }
        if self.switches {
            mix = mix.with_switches();
        }
        mix.cold_data = self.cold_data;
        mix.notices_pauses = self.notices_pauses;
        mix.tokens = self.tokens;
        // If damage is the only fault, every request must succeed.
        let allows_failures = !matches!(
            mix.damage,
            Some(DamageMix::Alone | DamageMix::SecondFault { is_alone: true })
        );
        mix.trash = (mix.trash || self.trash) && allows_failures;
        mix.recovers = self.recover;
        mix.threads = self.threads;
        mix.faults_for = self.seconds.map_or(mix.faults_for, |count| count * SECOND);
        mix.members = self.nodes.map_or(mix.members, usize::from);
        if !self.explain {
            return World::new(mix);
        }
        println!("{mix:?}");
        World::new(mix).with_story(Story::of(self.key))
    }
}

/// Prints the number of points, and of the events that they have spanned.
fn print_points(reports: &[Report]) {
    let sum = |count: fn(&Report) -> u64| reports.iter().map(count).sum::<u64>();
    println!(
        "{} points, {} with a scan ({} after a flush, {} after a purge)",
        sum(|one| one.points),
        sum(|one| one.points_scanned),
        sum(|one| one.scans_after_flush),
        sum(|one| one.scans_after_purge),
    );
    println!(
        "{} restores, {} re-creations, {} undrops, {} membership changes, {} tombstones purged",
        sum(|one| one.source_restores),
        sum(|one| one.recreations),
        sum(|one| one.undrops),
        sum(|one| one.changes),
        sum(|one| one.purged),
    );
}

fn main() -> ExitCode {
    tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::try_from_default_env().unwrap_or("ringwood_sim=info".into()))
        .with_target(false)
        .with_level(false)
        .without_time()
        .init();
    let arguments = Arguments::parse();
    let Arguments { seed, count, .. } = arguments;
    let (mut failed, mut lived) = (Vec::new(), 0);
    let (mut splits, mut merges, mut aborted) = (0, 0, 0);
    let (mut damaged, mut healed, mut rebuilt, mut doubted) = (0, 0, 0, 0);
    let mut with_points = Vec::new();
    let mut reached = [0; CoverageProbe::ALL.len()];
    for seed in seed..seed + count {
        let lived_through = catch_unwind(|| arguments.world(seed).live());
        if !matches!(lived_through, Ok(Ok(_))) {
            failed.push(seed);
        }
        match lived_through {
            Ok(Ok(report)) => {
                if arguments.explain || count == 1 {
                    println!("seed {seed}: {report:?}");
                }
                with_points.extend((report.points > 0).then_some(report));
                lived += report.lived;
                splits += report.splits;
                damaged += report.files_damaged;
                doubted += report.keys_doubted;
                healed += report.files_healed;
                rebuilt += report.rebuilt;
                merges += report.merges;
                aborted += report.splits_aborted;
            }
            Ok(Err(violation)) => println!("{violation}"),
            Err(_) => println!("seed {seed}: a panic"),
        }
        for (rare, worlds) in CoverageProbe::ALL.iter().zip(&mut reached) {
            *worlds += u64::from(rare.take_count() > 0);
        }
    }
    for (rare, worlds) in CoverageProbe::ALL.iter().zip(reached) {
        println!("{worlds:6} reached {rare:?}");
    }
    if arguments.splits {
        println!("{splits} splits and {merges} merges finished, {aborted} aborted");
    }
    if arguments.damage {
        println!(
            "{damaged} files damaged, {healed} healed, {rebuilt} nodes rebuilt, {doubted} keys doubted"
        );
    }
    if arguments.points {
        print_points(&with_points);
    }
    if !failed.is_empty() {
        println!("seeds that fail: {failed:?}");
    }
    let (seconds, failed) = (lived / SECOND, failed.len());
    println!("{count} worlds, {seconds} simulated seconds, {failed} violations");
    ExitCode::from(u8::from(failed > 0))
}
