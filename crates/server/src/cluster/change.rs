//! What people change of the cluster: plans that are shown and applied, nodes that go, settings.
//!
//! Commands that belong together are rehearsed first, so that what is refused is refused before anything changes. Where
//! the cluster changes between them, the outcome says so.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use hyper::StatusCode;
use ringwood_protocol::membership::{State, Tuning};
use ringwood_protocol::topology::placement::{Goal, Shortage};
use ringwood_protocol::topology::{
    self, Command, CommandId, Plan, Refused, Request, Settings, Why,
};
use ringwood_types::{Epoch, NodeId};
use serde::de::DeserializeOwned;

use super::Picture;
use super::shapes::{
    ApplyBody, ChangeReply, LoadRow, NodeBody, PlanReply, PlannedMove, ReplaceBody, Seconds,
    SettingsBody, SettingsReply,
};
use crate::http::app::FullResponse;
use crate::http::handlers::call::Call;
use crate::http::response::json;
use crate::http::response::problem::{Code, Outcome, Problem, Result};

pub(crate) async fn plan(mut call: Call<'_>) -> Result<FullResponse> {
    nothing(&mut call).await?;
    let picture = Picture::take(call.app).await?;
    let plan = picture.plan(&call).await?;
    call.app.plan_shown.store(plan.based_on.get(), Relaxed);
    Ok(json::respond(StatusCode::OK, &picture.plan_reply(&plan)))
}

pub(crate) async fn apply(mut call: Call<'_>) -> Result<FullResponse> {
    let ApplyBody { based_on } = body(&mut call).await?;
    let planned = match based_on.unwrap_or(call.app.plan_shown.load(Relaxed)) {
        0 => {
            let detail = "this node has shown no plan since it was started; `plan` shows one";
            return Err(Problem::new(Code::PlanMissing, detail));
        }
        planned => Epoch::new(planned),
    };
    let picture = Picture::take(call.app).await?;
    let now = picture.topology.layout();
    if planned != now {
        return Err(picture.refusal(Refused::RingChanged { planned, now }));
    }
    // The same ring gives the same plan.
    let plan = picture.plan(&call).await?;
    decide(&call, &picture, vec![plan.command()]).await
}

pub(crate) async fn rebalance(mut call: Call<'_>) -> Result<FullResponse> {
    nothing(&mut call).await?;
    loop {
        let picture = Picture::take(call.app).await?;
        let plan = picture.plan(&call).await?;
        let done = decide(&call, &picture, vec![plan.command()]).await;
        // Whatever the ring is by now, it is to be balanced.
        if !matches!(&done, Err(problem) if problem.code == Code::RingChanged) {
            return done;
        }
    }
}

pub(crate) async fn leave(mut call: Call<'_>) -> Result<FullResponse> {
    let NodeBody { node, fewer } = body(&mut call).await?;
    let picture = Picture::take(call.app).await?;
    let node = picture.find(&node)?;
    if picture.state(node) == State::Down {
        let detail = format!(
            "{} is down, and cannot hand over what it holds; a node that does not live goes with `remove`",
            node.name
        );
        return Err(Problem::new(Code::NodeFailed, detail));
    }
    let node = node.id;
    decide(&call, &picture, vec![Command::Leave { node, fewer }]).await
}

pub(crate) async fn stay(mut call: Call<'_>) -> Result<FullResponse> {
    let NodeBody { node, .. } = body(&mut call).await?;
    let picture = Picture::take(call.app).await?;
    let node = picture.find(&node)?.id;
    let commands = vec![Command::Stay { node }, Command::Cancel { from: Some(node) }];
    decide(&call, &picture, commands).await
}

pub(crate) async fn cancel(mut call: Call<'_>) -> Result<FullResponse> {
    nothing(&mut call).await?;
    let picture = Picture::take(call.app).await?;
    decide(&call, &picture, vec![Command::Cancel { from: None }]).await
}

pub(crate) async fn remove(mut call: Call<'_>) -> Result<FullResponse> {
    let NodeBody { node, fewer } = body(&mut call).await?;
    let picture = Picture::take(call.app).await?;
    let node = picture.find(&node)?;
    if picture.state(node) == State::Suspicious {
        let down_after = Duration::from_millis(picture.topology.settings().down_threshold_ms);
        let detail = format!(
            "{} does not answer, and counts as down after {down_after:?} of silence; then it can be removed",
            node.name
        );
        return Err(Problem::new(Code::NodeLives, detail));
    }
    let remove = Command::Remove {
        node: node.id,
        fewer,
    };
    let commands = picture.give_up(node).into_iter().chain([remove]);
    decide(&call, &picture, commands.collect()).await
}

pub(crate) async fn replace(mut call: Call<'_>) -> Result<FullResponse> {
    let ReplaceBody { old, new } = body(&mut call).await?;
    let picture = Picture::take(call.app).await?;
    let (old, new) = (picture.find(&old)?, picture.find(&new)?);
    let replace = Command::Replace {
        old: old.id,
        new: new.id,
    };
    let commands = picture.give_up(old).into_iter().chain([replace]);
    decide(&call, &picture, commands.collect()).await
}

pub(crate) async fn accept_loss(mut call: Call<'_>) -> Result<FullResponse> {
    nothing(&mut call).await?;
    let picture = Picture::take(call.app).await?;
    let stuck = picture
        .partitions()
        .filter(|(_, one)| picture.topology.is_stuck(one));
    let partitions = stuck.map(|(id, _)| id).collect();
    decide(&call, &picture, vec![Command::AcceptLoss { partitions }]).await
}

pub(crate) async fn settings(call: Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let picture = Picture::take(call.app).await?;
    let reply = describe(picture.topology.settings());
    Ok(json::respond(StatusCode::OK, &reply))
}

pub(crate) async fn set(mut call: Call<'_>) -> Result<FullResponse> {
    let changes: SettingsBody = body(&mut call).await?;
    let picture = Picture::take(call.app).await?;
    let before = *picture.topology.settings();
    let after = changed(before, &changes)?;
    let set = Command::SetSettings { before, after };
    decide(&call, &picture, vec![set]).await?;
    Ok(json::respond(StatusCode::OK, &describe(&after)))
}

/// A body that may be left out.
async fn body<T: DeserializeOwned>(call: &mut Call<'_>) -> Result<T> {
    call.query.finish()?;
    let received = call.read_json().await?;
    let bytes: &[u8] = if received.bytes.is_empty() {
        b"{}"
    } else {
        &received.bytes
    };
    json::parse(bytes)
}

pub(super) async fn nothing(call: &mut Call<'_>) -> Result<()> {
    #[derive(serde::Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Nothing {}
    body(call).await.map(|Nothing {}| ())
}

/// Has commands decided that belong together. All are refused where one would be, as far as this node can know.
async fn decide(
    call: &Call<'_>,
    picture: &Picture,
    commands: Vec<Command>,
) -> Result<FullResponse> {
    // That nothing would change here says little of a cluster: this node may be behind, or cut off.
    if !picture.is_changed_by(&commands)? && !picture.is_clustered() {
        return Ok(picture.change_reply("unchanged"));
    }
    let mut epoch = picture.topology.epoch();
    let mut so_far = Outcome::NotApplied;
    for command in commands {
        let outcome = super::decide(call.app, command, call.deadline.until).await?;
        let applied =
            outcome.map_err(|refused| picture.refusal(refused).with_outcome(Some(so_far)))?;
        (epoch, so_far) = (applied.epoch, Outcome::Unknown);
    }
    if epoch == picture.topology.epoch() {
        return Ok(picture.change_reply("unchanged"));
    }
    let picture = Picture::take(call.app).await;
    let picture = picture.map_err(|problem| problem.with_outcome(Some(Outcome::Applied)))?;
    Ok(picture.change_reply("decided"))
}

impl Picture {
    /// What would move for all nodes to hold their shares.
    async fn plan(&self, call: &Call<'_>) -> Result<Plan> {
        let topology = self.topology.clone();
        let len = self.partition_len(call).await;
        let work = move || {
            let sizes = vec![len; topology.partitions().len()];
            Ok(Plan::new(&topology, Goal::Balance, &sizes))
        };
        // It reads no disk, but takes a second where there are a thousand nodes.
        call.app.on_disk_thread(call.deadline.until, work).await
    }

    /// What a partition holds, about: keys are spread evenly.
    async fn partition_len(&self, call: &Call<'_>) -> u64 {
        let reports = self.reports(call.app).await;
        let replicas = self
            .topology
            .partitions()
            .iter()
            .flat_map(|one| &one.replicas);
        let held = replicas
            .filter(|one| reports.contains_key(&one.node))
            .count();
        let len = reports
            .values()
            .map(|one| one.data_len)
            .fold(0, u64::saturating_add);
        len / (held as u64).max(1)
    }

    /// What must come before a node is treated as dead that is down, and has not been given up yet.
    fn give_up(&self, node: &topology::Node) -> Option<Command> {
        let is_down = self.state(node) == State::Down;
        is_down.then_some(Command::MarkPermanentlyFailed {
            node: node.id,
            by_operator: true,
        })
    }

    /// Whether commands change anything, one after the other.
    ///
    /// # Errors
    /// Why one of them is refused.
    fn is_changed_by(&self, commands: &[Command]) -> Result<bool> {
        let mut topology = self.topology.clone();
        for (number, command) in (1..).zip(commands.iter().cloned()) {
            let proposer = NodeId::new(0); // nobody: what it proposes is new
            let id = CommandId { proposer, number };
            let outcome = topology.apply(&Request { id, command });
            outcome.map_err(|refused| self.refusal(refused))?;
        }
        Ok(topology.epoch() != self.topology.epoch())
    }

    fn change_reply(&self, status: &'static str) -> FullResponse {
        let reply = ChangeReply {
            status,
            epoch: self.topology.epoch().get(),
            moves: self.moving(),
        };
        json::respond(StatusCode::OK, &reply)
    }

    fn plan_reply(&self, plan: &Plan) -> PlanReply {
        let name = |node: Option<NodeId>| node.map(|node| self.name(node));
        let moves = plan.moves.iter().map(|one| PlannedMove {
            partition: one.partition.get(),
            from: name(one.from),
            to: name(one.to),
            bytes: one.bytes,
            why: reason(one.why),
        });
        let loads = plan.loads.iter().map(|(&node, load)| LoadRow {
            node: self.name(node),
            before: load.before,
            after: load.after,
            bytes_in: load.bytes_in,
            bytes_out: load.bytes_out,
        });
        let short = |kind: fn(&Shortage) -> bool| {
            let shortages = plan.shortages.iter();
            shortages.filter(|(_, shortage)| kind(shortage)).count()
        };
        PlanReply {
            based_on: plan.based_on.get(),
            moves: moves.collect(),
            loads: loads.collect(),
            bytes: plan.bytes,
            seconds: plan.time.as_secs(),
            short_of_replicas: short(|shortage| matches!(shortage, Shortage::Replicas { .. })),
            short_of_zones: short(|shortage| matches!(shortage, Shortage::Zones { .. })),
        }
    }
}

const fn reason(why: Why) -> &'static str {
    match why {
        Why::Missing => "missing",
        Why::Leaves => "leaves",
        Why::Dead => "dead",
        Why::Joins => "joins",
        Why::Zone => "zone",
        Why::Balance => "balance",
        Why::Surplus => "surplus",
    }
}

fn describe(settings: &Settings) -> SettingsReply {
    SettingsReply {
        replicas: settings.replicas,
        gossip_interval: Seconds(settings.gossip_interval_ms),
        suspicion_threshold: Seconds(settings.suspicion_threshold_ms),
        down_threshold: Seconds(settings.down_threshold_ms),
        permanent_failure_threshold: Seconds(settings.permanent_failure_threshold_ms),
        hint_ttl: Seconds(settings.hint_ttl_ms),
        max_hints_per_node: settings.hint_bytes_max,
        streaming_throughput: settings.streaming_throughput,
        failures_at_once: settings.failures_at_once_max,
    }
}

/// The settings with changes.
///
/// # Errors
/// [`Code::SettingsInvalid`] for times that contradict each other; the cluster looks at the rest.
fn changed(before: Settings, changes: &SettingsBody) -> Result<Settings> {
    let after = Settings {
        replicas: changes.replicas.unwrap_or(before.replicas),
        gossip_interval_ms: millis(changes.gossip_interval, before.gossip_interval_ms)?,
        suspicion_threshold_ms: millis(changes.suspicion_threshold, before.suspicion_threshold_ms)?,
        down_threshold_ms: millis(changes.down_threshold, before.down_threshold_ms)?,
        permanent_failure_threshold_ms: millis(
            changes.permanent_failure_threshold,
            before.permanent_failure_threshold_ms,
        )?,
        hint_ttl_ms: millis(changes.hint_ttl, before.hint_ttl_ms)?,
        hint_bytes_max: changes.max_hints_per_node.unwrap_or(before.hint_bytes_max),
        streaming_throughput: changes
            .streaming_throughput
            .unwrap_or(before.streaming_throughput),
        failures_at_once_max: changes
            .failures_at_once
            .unwrap_or(before.failures_at_once_max),
    };
    let times = Tuning {
        gossip_interval: Duration::from_millis(after.gossip_interval_ms),
        suspicion_threshold: Duration::from_millis(after.suspicion_threshold_ms),
        down_threshold: Duration::from_millis(after.down_threshold_ms),
        permanent_failure_threshold: Duration::from_millis(after.permanent_failure_threshold_ms),
    };
    match times.checked() {
        Ok(_) => Ok(after),
        Err(why) => Err(Problem::new(Code::SettingsInvalid, why.to_string())),
    }
}

fn millis(seconds: Option<f64>, before: u64) -> Result<u64> {
    let Some(seconds) = seconds else {
        return Ok(before);
    };
    let time = Duration::try_from_secs_f64(seconds).ok();
    let millis = time.and_then(|time| u64::try_from(time.as_millis()).ok());
    millis.ok_or_else(|| {
        let detail = format!("{seconds} is no time; times are in seconds, such as 0.5");
        Problem::new(Code::SettingsInvalid, detail)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_change_in_seconds_and_must_make_sense_together() {
        let changes = SettingsBody {
            gossip_interval: Some(0.25),
            replicas: Some(5),
            ..SettingsBody::default()
        };
        let after = changed(Settings::default(), &changes).unwrap();
        assert_eq!((after.gossip_interval_ms, after.replicas), (250, 5));
        assert_eq!(
            after.down_threshold_ms,
            Settings::default().down_threshold_ms
        );
        for (bad, why) in [
            (f64::NAN, "no time"),
            (-1.0, "no time"),
            (1e300, "no time"),
            (4.0, "down_threshold must be longer"),
        ] {
            let changes = SettingsBody {
                down_threshold: Some(bad),
                ..SettingsBody::default()
            };
            let refused = changed(Settings::default(), &changes).unwrap_err();
            assert_eq!(refused.code, Code::SettingsInvalid);
            assert!(
                refused.detail().contains(why),
                "{bad}: {}",
                refused.detail()
            );
        }
    }
}
