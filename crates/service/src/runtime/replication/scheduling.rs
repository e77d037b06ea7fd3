//! Connects the scheduler to the engine, the other nodes and the metrics.

use std::sync::Arc;

use ringwood_protocol::scheduling::{Class, Round, Share};
use ringwood_wire::{Encoded, Kind};

use super::ReplicationDriver;
use crate::admission::ClassLoad;
use crate::task::TaskSet;
use crate::telemetry::{Page, label};

impl ReplicationDriver {
    /// Runs the scheduler's timer until the future is dropped. The timer fires often, so it has a
    /// task of its own.
    pub(crate) async fn run_scheduler(self: &Arc<Self>) {
        let (scheduler, driver) = (Arc::clone(&self.scheduler), Arc::downgrade(self));
        let on_round = move |round, share| {
            if let Some(driver) = driver.upgrade() {
                driver.apply_round(round, share);
            }
        };
        let mut task = TaskSet::new();
        task.spawn(async move { scheduler.run(on_round).await });
        task.join_all().await;
    }

    fn apply_round(&self, round: Round, share: Share) {
        (self.node.engine()).set_compaction_share(share.compaction_percent());
        self.node.engine().set_background_gives_way(!round.is_idle);
        // An engine that is behind needs the full speed of its disk.
        self.node
            .set_small_syncs(self.scheduler.is_shared() && self.node.write_delay().is_none());
        if let (Some(pressure), Some(peers)) = (round.announce, self.peers.get())
            && let Some(view) = self.node.view()
        {
            let me = self.node.identity().node;
            let region = view.region_of(me);
            for node in view.nodes() {
                if node.id != me && node.region == region {
                    peers.send(node.id, Kind::Pressure, pressure.to_vec());
                }
            }
        }
    }

    pub(super) fn render_scheduler(&self, page: &mut Page) {
        page.single(
            "ringwood_scheduler_share",
            "gauge",
            "The share of heavy work. It is below 1 while that work gives way to short requests.",
            self.scheduler.share().ratio(),
        );
        page.single(
            "ringwood_scheduler_window",
            "gauge",
            "Short requests that may run at once, or 0 for no limit.",
            self.scheduler.short_window().unwrap_or(0),
        );
        let loads = [Class::Short, Class::Bulk, Class::Background]
            .map(|class| (label("class", class.name()), self.scheduler.load(class)));
        let mut family = |name, kind, help, value: fn(&ClassLoad) -> String| {
            page.family(name, kind, help);
            for (class, load) in &loads {
                page.sample("", class, value(load));
            }
        };
        family(
            "ringwood_scheduler_queued",
            "gauge",
            "Work that waits for the scheduler.",
            |load| load.queued.to_string(),
        );
        family(
            "ringwood_scheduler_running",
            "gauge",
            "Work that counts against a window.",
            |load| load.running.to_string(),
        );
        family(
            "ringwood_scheduler_refused_total",
            "counter",
            "Requests refused because their namespace overloaded the node.",
            |load| load.refused.to_string(),
        );
        family(
            "ringwood_scheduler_wait_seconds_total",
            "counter",
            "Time that work has waited for the scheduler.",
            |load| load.waited.as_secs_f64().to_string(),
        );
    }
}
