//! Builds and calls the `sizes` example of `ringwood-node`, which runs a node without a server.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use crate::binary;

#[derive(clap::Args)]
pub(super) struct Source {
    /// Use this build of the `sizes` example of `ringwood-node` instead of building one.
    #[arg(long)]
    driver: Option<PathBuf>,
}

impl Source {
    pub(super) fn build(&self, root: &Path) -> Result<Driver> {
        match &self.driver {
            Some(path) => Ok(Driver(path.clone())),
            None => binary::build_example(root, "ringwood-node", "sizes").map(Driver),
        }
    }
}

pub(super) struct Driver(PathBuf);

impl Driver {
    pub(super) fn command(&self, data_dir: &Path, workload: &str, numbers: &[u32]) -> Command {
        let mut command = Command::new(&self.0);
        command.arg(data_dir).arg(workload);
        command.args(numbers.iter().map(u32::to_string));
        command
    }
}
