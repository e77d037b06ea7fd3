//! Reports the lag of the standbys: their metrics, and the findings about feeders that are behind or have stopped.
//!
//! Each node reads the stored positions from a quorum, so all nodes report the same. The lag includes the age of the
//! position, and so keeps growing after the feeder has died.

use std::time::Duration;

use ringwood_api::human;
use ringwood_api::json::{
    Feeder, Finding, Following, NamespaceReply, NamespaceRole, PositionReply,
};
use ringwood_node::Policy;
use ringwood_service::admin::Namespaces;
use ringwood_service::internals::Backend;
use ringwood_service::telemetry::{Page, label};

/// A standby is reported from this lag on. Feeders store their position every few seconds, also when idle.
const LAG_MAX: Duration = Duration::from_secs(60);

pub(crate) async fn render_metrics(backend: &Backend, page: &mut Page) {
    let standbys = Box::pin(Namespaces::new(backend).standbys()).await;
    page.family(
        "ringwood_standby_lag_seconds",
        "gauge",
        "Time by which a standby is behind its source. During the first copy, the time since its feeder \
         stored a position. `+Inf` if there is no position, or this node cannot read it.",
    );
    for standby in standbys {
        let delay = standby.progress.as_ref().and_then(delay);
        let seconds = delay.map_or("+Inf".to_owned(), |delay| delay.as_secs_f64().to_string());
        page.sample("", &label("namespace", &standby.name), seconds);
    }
}

/// Returns a finding for each standby that could not take over now.
pub(crate) async fn findings(backend: &Backend) -> Vec<Finding> {
    let standbys = Namespaces::new(backend).standbys().await;
    let of_standby = |one: &NamespaceReply<Policy>| match &one.role {
        NamespaceRole::Standby(source) => match &one.progress {
            Some(progress) => finding(&one.name, source, progress),
            None => Some(unreadable(&one.name)),
        },
        _ => None,
    };
    standbys.iter().filter_map(of_standby).collect()
}

fn finding(name: &str, source: &Following, progress: &PositionReply) -> Option<Finding> {
    let age = progress.age_ms.map(Duration::from_millis);
    let feeder = command(source.feeder);
    let (kind, message, action) = if age.is_none_or(|age| age > LAG_MAX) {
        let silence = age.map_or("has no stored position".to_owned(), |age| {
            format!("has stored no position for {}", human::duration(age))
        });
        let effect = match source.is_loading {
            true => "Its first copy is incomplete, so it serves no client",
            false => "It refuses the writes of clients, and may lack the changes of its source",
        };
        let message = format!("The {feeder} into namespace {name} {silence}. {effect}.");
        ("standby_abandoned", message, remedy(name, source))
    } else if source.is_loading {
        let message = format!(
            "Namespace {name} is loading, and serves no client until the {feeder} has completed its first copy."
        );
        (
            "standby_loading",
            message,
            "Wait for that command.".to_owned(),
        )
    } else if progress.lag_ms.is_none() {
        let message = format!(
            "The {feeder} into namespace {name} has reported no lag yet, so the namespace may lack keys or hold old ones."
        );
        let action =
            "If that command is running, wait for it. If a promotion was interrupted, repeat it."
                .to_owned();
        ("standby_loading", message, action)
    } else {
        let lag = delay(progress).filter(|&lag| lag > LAG_MAX)?;
        let message = format!(
            "The standby {name} is {} behind its source.",
            human::duration(lag)
        );
        let action =
            format!("The {feeder} is running. Check the network, and the load of both sides.");
        ("standby_lag", message, action)
    };
    Some(Finding {
        message,
        action,
        ..Finding::of_kind(kind)
    })
}

fn unreadable(name: &str) -> Finding {
    Finding {
        message: format!(
            "The lag of the standby {name} is unknown, because its position could not be read in time."
        ),
        action: "Resolve the other findings, or ask another node.".to_owned(),
        ..Finding::of_kind("standby_unknown")
    }
}

/// Returns the lag or, before the first copy is complete, the age of the position.
fn delay(progress: &PositionReply) -> Option<Duration> {
    progress
        .lag_ms
        .or(progress.age_ms)
        .map(Duration::from_millis)
}

const fn command(feeder: Feeder) -> &'static str {
    match feeder {
        Feeder::Mirror => "mirror",
        Feeder::ModeChange => "change of mode",
        Feeder::RedisImport => "import from Redis",
        Feeder::EtcdImport => "import from etcd",
    }
}

fn remedy(name: &str, source: &Following) -> String {
    let repeat = match source.feeder {
        Feeder::Mirror => "`ringwood mirror`".to_owned(),
        Feeder::ModeChange => {
            let original = source.namespace.as_deref().unwrap_or("NAME");
            format!("`ringwood namespace set {original} --mode`")
        }
        Feeder::RedisImport => "`ringwood import redis`".to_owned(),
        Feeder::EtcdImport => "`ringwood import etcd`".to_owned(),
    };
    let otherwise = match source.is_loading || source.feeder == Feeder::ModeChange {
        true => format!("discard the copy with `ringwood namespace drop {name}`"),
        false => format!("end the following with `ringwood namespace promote {name}`"),
    };
    format!("Unless it is still running, start {repeat} again, or {otherwise}.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finding_tells_a_stopped_feeder_from_a_slow_one_and_from_a_first_copy() {
        let kind = |is_loading, age_ms, lag_ms| {
            let source = Following {
                is_loading,
                ..Following::default()
            };
            let progress = PositionReply {
                age_ms,
                lag_ms,
                ..PositionReply::default()
            };
            finding("orders", &source, &progress).map_or(String::new(), |one| one.kind)
        };
        assert_eq!(kind(false, Some(2000), Some(60_000)), "");
        assert_eq!(kind(false, Some(2000), Some(60_001)), "standby_lag");
        assert_eq!(kind(true, Some(2000), None), "standby_loading");
        assert_eq!(kind(false, Some(2000), None), "standby_loading");
        for is_loading in [false, true] {
            assert_eq!(kind(is_loading, Some(60_001), None), "standby_abandoned");
            assert_eq!(kind(is_loading, None, None), "standby_abandoned");
        }
    }
}
