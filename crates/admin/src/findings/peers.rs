//! Collects the findings that each node makes about itself, and answers the other nodes.
//!
//! Only a node knows its certificates, its key file, its audit log and the tokens that clients send to it.
//! The list must still be the same whichever node an operator asks.

use futures_util::future::join_all;
use ringwood_api::json::{ClusterReply, FaultKind, Finding};
use ringwood_env::{Clock, SystemClock};
use ringwood_service::admin::ClusterSnapshot;
use ringwood_service::backup::job_context;
use ringwood_service::internals::{Backend, Gate};
use ringwood_service::runtime::DiagnosticsRequest;
use tokio::sync::mpsc;

use super::{Facts, Samples, metrics_page, of_node, tokens};
use crate::diagnostics::ask;
use crate::status::Status;

/// The most requests that wait for one answer.
const QUEUE_LEN: usize = 256;
const UNCHECKED: &str = "node_unchecked";

/// Answers the requests of other nodes until the future is dropped.
pub(crate) async fn answer_peers(backend: &Backend, gate: &Gate) {
    let (queue, mut requests) = mpsc::channel(QUEUE_LEN);
    let _ = backend.diagnostics().findings.set(queue);
    let mut waiting = Vec::new();
    while requests.recv_many(&mut waiting, QUEUE_LEN).await > 0 {
        let findings = Box::pin(own_findings(backend, gate)).await;
        for reply in waiting.drain(..) {
            // The peer may have stopped waiting.
            let _ = reply.send(findings.clone());
        }
    }
}

async fn own_findings(backend: &Backend, gate: &Gate) -> Vec<Finding> {
    let (status, context) = (Status::new(backend), job_context());
    let mut page = metrics_page();
    status.render_metrics(&context, &mut page).await;
    gate.render_metrics(&mut page);
    let mut metrics = Samples::default();
    metrics.read(&page.into_text());
    let snapshot = ClusterSnapshot::take(backend).await;
    of_node(&Facts {
        node: &status.node(&context),
        cluster: &ClusterReply::default(),
        members: &[],
        loads: &[],
        backups: None,
        metrics: &metrics,
        collected: &[],
        unix_ms: SystemClock.wall(),
        uses_tls: backend.client_tls.get().is_some(),
        rebalances_after_return: false,
        was_recovered: None,
        is_hold_too_late: snapshot.is_ok_and(|one| backend.node.is_hold_too_late(&one.topology)),
    })
}

/// Returns the findings of the other healthy members about themselves.
pub(super) async fn collect(backend: &Backend, snapshot: &ClusterSnapshot) -> Vec<Finding> {
    let me = backend.node.identity().node;
    let mut asking = Vec::new();
    for node in snapshot.healthy_nodes().filter(|&node| node != me) {
        asking.push(async move {
            let request = DiagnosticsRequest::Findings;
            let answer = ask::<Option<Vec<Finding>>>(backend, snapshot, node, &request).await;
            (snapshot.name(node), answer)
        });
    }
    let mut answers = join_all(asking).await;
    answers.sort_by(|a, b| a.0.cmp(&b.0));
    let mut all = Vec::new();
    for (name, answer) in answers {
        match answer {
            Ok(Some(findings)) => all.extend(findings.into_iter().map(|one| about(&name, one))),
            Ok(None) | Err(_) => all.push(unchecked(name)),
        }
    }
    all
}

/// Adds the [collected](Facts::collected) findings that tell more than those in `all`.
pub(super) fn merge(now: &Facts<'_>, all: &mut Vec<Finding>) {
    for finding in now.collected {
        if !all.contains(finding) && !is_covered(now, all, finding) {
            all.push(finding.clone());
        }
    }
}

/// Returns whether this node has made the same observation about a peer from outside.
fn is_covered(now: &Facts<'_>, all: &[Finding], finding: &Finding) -> bool {
    let [name] = &finding.nodes[..] else {
        return false;
    };
    let mut known = all.iter().filter(|one| one.nodes.contains(name));
    let has_fault =
        |kind| (now.cluster.faults.iter()).any(|one| one.kind == kind && one.node == *name);
    match &*finding.kind {
        UNCHECKED => known.next().is_some(),
        "disk_full" => known.any(|one| one.kind == "node_degraded"),
        "disk_low" => known.any(|one| one.kind == "disk_low"),
        "clock" => has_fault(FaultKind::ClockWrong),
        _ => false,
    }
}

/// Names the node that a finding concerns. A token belongs to the whole cluster.
fn about(name: &str, finding: Finding) -> Finding {
    if finding.kind == tokens::KIND {
        return finding;
    }
    Finding {
        message: format!("On {name}: {}", finding.message),
        nodes: vec![name.to_owned()],
        ..finding
    }
}

fn unchecked(name: String) -> Finding {
    Finding {
        message: format!("{name} did not report on its disk, certificates and keys in time."),
        action: "If this lasts, run `ringwood status` with the --url of that node.".to_owned(),
        nodes: vec![name],
        ..Finding::of_kind(UNCHECKED)
    }
}
