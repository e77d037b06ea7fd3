//! Asks nodes how they are: for a person who wants to know, and all the time while any namespace has a quota.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ringwood_node::{AskReport, Report};
use ringwood_types::NodeId;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::Member;

const REPORT_WITHIN: Duration = Duration::from_millis(500);
/// So many nodes are asked what tenants take of them, so often: in turns, where there are more.
const ASKED_AT_ONCE: usize = 32;
const ASK_EVERY: Duration = Duration::from_secs(1);

impl Member {
    /// The reports of those of `nodes` that answer soon. This one may be among them.
    pub async fn reports(&self, nodes: &[NodeId]) -> BTreeMap<NodeId, Report> {
        let (until, now) = (Instant::now() + REPORT_WITHIN, self.time());
        let mut asking = JoinSet::new();
        for &node in nodes {
            let member = self.clone();
            asking.spawn(async move {
                let report = match node == member.node.identity().node {
                    true => member.look(move |cluster| cluster.report(now)).await,
                    false => member.peers.ask(node, &AskReport, until).await.ok(),
                };
                Some((node, report?))
            });
        }
        asking.join_all().await.into_iter().flatten().collect()
    }

    /// Tells the node what namespaces take of the others, for ever.
    pub async fn share_quotas(&self) {
        let (mut heard, mut turn) = (BTreeMap::new(), Vec::new());
        loop {
            sleep(ASK_EVERY).await;
            let Some(view) = self.node.view().filter(|_| !self.node.usage().is_empty()) else {
                continue;
            };
            let living = view.nodes().iter().filter(|node| node.state.lives());
            let mut others: BTreeSet<_> = living.map(|node| node.id).collect();
            others.remove(&self.node.identity().node);
            if turn.is_empty() {
                turn.extend(&others);
            }
            let asked = turn.split_off(turn.len().saturating_sub(ASKED_AT_ONCE));
            heard.retain(|node, _| others.contains(node) && !asked.contains(node));
            let reports = self.reports(&asked).await.into_iter();
            heard.extend(reports.map(|(node, report)| (node, report.usage)));
            self.node.share_quotas(&heard);
        }
    }
}
