//! Has the cluster decide something, and waits until this node knows.

use std::time::Duration;

use ringwood_protocol::topology::{Command, Outcome as Decided};
use ringwood_types::Epoch;
use tokio::time::{Instant, sleep};

use super::Picture;
use crate::http::app::App;
use crate::http::response::problem::{Code, Outcome, Problem, Result};

/// Between two looks at what this node knows.
const LOOK: Duration = Duration::from_millis(2);
/// How long other nodes are given to hear of a change, and how often they are asked.
const SPREADS_WITHIN: Duration = Duration::from_secs(1);
const ASK_EVERY: Duration = Duration::from_millis(20);

/// Has a command decided. What it has changed shows on this node when it returns, or soon after `until`.
///
/// # Errors
/// [`Code::NodeAlone`]; [`Code::ClusterUndecided`], and it may be decided yet.
pub(crate) async fn decide(app: &App, command: Command, until: Instant) -> Result<Decided> {
    let member = app.member.get().ok_or_else(alone)?;
    let within = until.saturating_duration_since(Instant::now());
    let decided = member.propose(command, within).await.ok_or_else(|| {
        let detail = "not enough of the cluster's voters answer; it may still be decided, so look before you try again";
        Problem::new(Code::ClusterUndecided, detail).with_outcome(Some(Outcome::Unknown))
    })?;
    if let Ok(applied) = decided {
        while !knows(app, applied.epoch) && Instant::now() < until {
            sleep(LOOK).await;
        }
    }
    Ok(decided)
}

/// Returns once all nodes that answer serve by `epoch`, or have had their time: a client may turn to any of them next.
pub(crate) async fn until_others_know(app: &App, epoch: Epoch) {
    let Ok(picture) = Picture::take(app).await else {
        return;
    };
    let until = Instant::now() + SPREADS_WITHIN;
    while Instant::now() < until {
        let reports = picture.reports(app).await;
        if reports
            .values()
            .filter_map(|one| one.epoch)
            .all(|known| known >= epoch)
        {
            return;
        }
        sleep(ASK_EVERY).await;
    }
}

fn knows(app: &App, epoch: Epoch) -> bool {
    app.node.view().is_some_and(|view| view.epoch() >= epoch)
}

fn alone() -> Box<Problem> {
    let detail = "this node belongs to no cluster; started with --peer-listen it is the first of one, which others join";
    Problem::new(Code::NodeAlone, detail)
}
