//! Compares the SDK's routing by the ring with a choice of any node, on six nodes.
//!
//! With three replicas, half of the unrouted requests reach a node that does not store their key.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use ringwood_bench_report::cluster::{RINGWOOD, Row};
use ringwood_client::{Client, Consistency, Namespace, Routing};
use tokio::runtime::Builder;
use tokio::task::JoinSet;

use super::{CONNECTIONS, Contender, KEYS, Rounds};
use crate::cluster::Program;
use crate::load::PATIENCE;
use crate::targets::generator::Tally;
use crate::targets::requests::{Operation, Requests};
use crate::targets::system::System;

const NODES: usize = 6;

pub(super) fn measure(rounds: &Rounds, binary: &Path, directory: &Path) -> Result<Vec<Row>> {
    let system = &System::start(RINGWOOD, Program::Ringwood, binary, NODES, directory, &[])?;
    system.fill(KEYS)?;
    let runtime = &Builder::new_current_thread().enable_all().build()?;
    let routed = runtime.block_on(connect(system, Routing::Ring))?;
    let unrouted = runtime.block_on(connect(system, Routing::AnyNode))?;
    let mut rows = Vec::new();
    for (name, operation, level) in [
        ("put", Operation::Put, Consistency::Quorum),
        ("get", Operation::Get, Consistency::Quorum),
        ("get-one", Operation::Get, Consistency::One),
    ] {
        let contender = |(routing, namespace): (&str, Namespace)| Contender {
            load: format!("{routing}-{name}"),
            system,
            run: Box::new(move |duration| {
                system.sample(1, || runtime.block_on(run(&namespace, operation, duration)))
            }),
        };
        let clients = [("routed", &routed), ("unrouted", &unrouted)];
        let clients = clients.map(|(routing, one)| (routing, one.clone().with_consistency(level)));
        rows.extend(rounds.compare(&clients.map(contender))?);
    }
    Ok(rows)
}

/// Connects through one node, and uses the client until it has found all of them.
async fn connect(system: &System, routing: Routing) -> Result<Namespace> {
    let builder = Client::builder([system.cluster.address(0).to_string()]);
    let client = builder.routing(routing).connect().await?;
    let namespace = client.default_namespace();
    let discovery = async {
        while client.direct_addresses().len() < NODES {
            run(&namespace, Operation::Get, Duration::from_millis(100)).await?;
        }
        anyhow::Ok(())
    };
    let discovery = tokio::time::timeout(PATIENCE, discovery).await;
    discovery.context("the client did not find all nodes")??;
    Ok(namespace)
}

/// Runs a closed loop of gets or puts in each of [`CONNECTIONS`] tasks.
async fn run(namespace: &Namespace, operation: Operation, duration: Duration) -> Result<Tally> {
    let start = Instant::now();
    let mut tasks = JoinSet::new();
    for task in 0..CONNECTIONS {
        let requests = Requests::random(operation, KEYS, task as u64);
        tasks.spawn(send(namespace.clone(), requests, start + duration));
    }
    let mut latencies = Vec::new();
    while let Some(of_task) = tasks.join_next().await {
        latencies.extend(of_task??);
    }
    Ok(Tally::new(latencies, start.elapsed()))
}

/// Sends one request after another until `end`, and returns their latencies.
async fn send(namespace: Namespace, mut requests: Requests, end: Instant) -> Result<Vec<Duration>> {
    let mut latencies = Vec::new();
    while Instant::now() < end {
        let (operation, value) = (requests.operation, requests.value());
        let (key, start) = (requests.key_name()?, Instant::now());
        if operation == Operation::Put {
            namespace.put(key, value).await?;
        } else {
            namespace.get(key).await?.context("a key is missing")?;
        }
        latencies.push(start.elapsed());
    }
    Ok(latencies)
}
