//! The `recover` command, which creates a new cluster after the loss of the metadata majority.
//!
//! With a plan, it keeps all survivors (`recovery_plan`). Without one, it keeps a single node.

use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use clap::Args;
use ringwood_cli_core::outcome::Outcome;
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_node::OfflineMember;
use serde_json::json;

use super::recovery_plan::{PlanOptions, accepts};
use super::{options, path};
use crate::config::encryption::KeyOption;
use crate::owner_guard::OwnerGuard;

/// Create a new cluster from the surviving nodes.
///
/// Use this when a majority of the metadata voters have lost their disks, so that the cluster can
/// never commit a change again. Stop all survivors. Run the command with --add-to on each of them,
/// and then with --apply on each of them. They all keep their data.
///
/// Without these options, the new cluster has only this node and its data.
///
/// Never start a node that was left out with its old data directory. Such nodes can join the new
/// cluster with empty directories. The command asks for confirmation on a terminal and requires
/// --yes otherwise.
#[derive(Args, Debug)]
pub(crate) struct Recover {
    /// Data directory of the surviving node.
    #[arg(long, value_parser = path())]
    data_dir: PathBuf,
    /// Number of generations that strong namespaces skip, so that no fencing token is issued twice.
    /// The default is 33. Raise it if this disk is old, or was already used for a recovery.
    #[arg(long, value_name = "N")]
    generation_margin: Option<u16>,
    #[command(flatten)]
    plan: PlanOptions,
    /// Skip the confirmation prompt.
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    key: KeyOption,
}

impl Recover {
    /// Creates the new cluster. The result is durable on return.
    ///
    /// # Errors
    /// If the directory is in use, corrupt, or not a cluster member's. It is unchanged in that
    /// case.
    pub(crate) fn run(self, format: Format) -> Result<Outcome> {
        let _owner = OwnerGuard::new(&self.data_dir);
        let options = options(&self.data_dir, &self.key, format)?;
        let mut survivor = OfflineMember::open(&options)
            .with_context(|| format!("cannot recover {}", self.data_dir.display()))?;
        if let Some(margin) = self.generation_margin {
            survivor = survivor.with_generation_margin(margin);
        }
        match self.plan.are_given() {
            true => self.plan.run(survivor, self.yes, format),
            false => recover_alone(survivor, self.yes, format),
        }
    }
}

/// Makes `survivor` the only member of a new cluster.
fn recover_alone(survivor: OfflineMember, yes: bool, format: Format) -> Result<Outcome> {
    let name = survivor.name().to_owned();
    if survivor.is_coordinator() {
        bail!(
            "{name} is a coordinator and stores no data, so it cannot found a cluster; run \
             `ringwood recover` on a data node"
        );
    }
    let (partitions, whole) = survivor.partitions();
    let (shards, shards_held) = survivor.shards();
    if !accepts(&cost_alone(&survivor), yes, format)? {
        return Ok(Outcome::Error);
    }
    let cluster = survivor.force_new_cluster()?;
    let done = json!({
        "status": "recovered",
        "cluster": cluster.to_string(),
        "partitions": partitions,
        "partitions_whole": whole,
        "shards": shards,
        "shards_held": shards_held,
    });
    output::show(format, &done, |_| {
        let message = format!(
            "{name} is the only member of a new cluster; start it as before, then join other \
             nodes with empty data directories"
        );
        vec![vec!["recovered".into(), message]]
    })?;
    if whole < partitions || shards_held < shards {
        let warning = format!(
            "the new cluster lacks {} of {partitions} partitions and {} of {shards} shards. Do not \
             delete the directories of other survivors: `ringwood backup rescue --allow-missing` \
             can still save their data",
            partitions - whole,
            shards - shards_held
        );
        output::warn(format, &warning);
    }
    Ok(Outcome::Done)
}

/// Describes the data that a cluster of only `survivor` keeps and loses.
fn cost_alone(survivor: &OfflineMember) -> String {
    let (name, others) = (survivor.name(), survivor.others().join(", "));
    let (partitions, whole) = survivor.partitions();
    let (shards, shards_held) = survivor.shards();
    let strong = match shards {
        0 => String::new(),
        _ => format!(
            " It has {shards_held} of {shards} shards of strong namespaces, which may lack \
             their latest writes. The others start empty, and transactions across \
             shards may be left partial."
        ),
    };
    let tokens = match survivor.token_count() {
        0 => String::new(),
        count => format!(
            " It keeps its {count} issued tokens, including any whose revocation it has \
             missed; check `ringwood token list` afterwards."
        ),
    };
    format!(
        "this recovery makes {name} the only node of a new cluster, with the {whole} of \
         {partitions} partitions that are complete on its disk. Data that only other nodes hold is \
         lost, including acknowledged writes. A recovery with --add-to and --apply keeps the data \
         of all survivors instead.{strong}{tokens} Never start these nodes with their old data \
         directories again: {others}"
    )
}
