//! Splits the shards of a namespace, by repeating the request that starts the splits that can run.

use std::time::Duration;

use ringwood_api::json::{SplitBody, SplitReply};
use tokio::time::{Instant, sleep};

use super::Client;
use crate::admin::SplitOutcome;
use crate::error::Result;
use crate::executor::namespace_path;
use crate::request::Method;

/// The pause between two requests. It doubles up to the maximum while no split finishes.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// A round ends once none of its splits has been seen running for this time.
const PATIENCE: Duration = Duration::from_secs(60);

impl Client {
    /// Splits each shard of a namespace with [`auto_split`](crate::admin::PolicySpec::auto_split) once,
    /// and waits for that. The time depends on the amount of data, and has no limit. The remaining shards
    /// are skipped if none can start for a minute.
    ///
    /// If the future is dropped or fails, the running splits finish and no others start.
    ///
    /// # Errors
    /// `OTHER_KIND` if the shards are fixed, `NODE_ALONE`, or the errors of any write.
    pub async fn split_namespace(&self, name: &str) -> Result<SplitOutcome> {
        self.split_with_progress(name, |_| {}).await
    }

    /// Like [`split_namespace`](Self::split_namespace), and passes each unfinished step to `on_step`.
    pub(crate) async fn split_with_progress(
        &self,
        name: &str,
        mut on_step: impl FnMut(&SplitReply),
    ) -> Result<SplitOutcome> {
        let mut round = self.continue_splits(name, None).await?;
        let (mut pause, mut last_active) = (PAUSE_MIN, Instant::now());
        while !round.done {
            on_step(&round);
            sleep(pause).await;
            pause = PAUSE_MAX.min(pause * 2);
            let has_patience = last_active.elapsed() < PATIENCE;
            let shards = round.shards;
            round = match self.continue_splits(name, Some(round.below)).await {
                // With `below`, a repetition never splits a shard twice.
                Err(error) if error.is_transient() && has_patience => continue,
                next => next?,
            };
            if round.shards != shards {
                (pause, last_active) = (PAUSE_MIN, Instant::now());
            } else if !round.running.is_empty() {
                last_active = Instant::now();
            } else if !has_patience {
                break;
            }
        }
        let unsplit = round.skipped.into_iter().chain(round.waiting);
        Ok(SplitOutcome {
            shards: round.shards,
            skipped: unsplit.map(|one| (one.shard, one.reason)).collect(),
        })
    }

    async fn continue_splits(&self, name: &str, below: Option<u32>) -> Result<SplitReply> {
        let path = format!("{}/split", namespace_path(name));
        self.request(Method::Post, &path)
            .json(&SplitBody { below })
            .await?
            .json()
    }
}
