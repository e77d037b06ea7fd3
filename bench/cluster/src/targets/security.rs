//! Measures the cost of each security feature, against a node without it.
//!
//! Each feature has a standalone node of its own. The nodes take many short turns in every round, in
//! an order that rotates, so a change in the speed of the machine affects all of them alike.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ringwood_bench_report::cluster::{Row, SecurityRun};

use super::generator::{self, Pace, Tally};
use super::requests::{Operation, Requests};
use super::rounds::Rounds;
use super::system::System;
use super::tls::Connector;
use crate::cluster::Program;

const AUDIT_LOG: &str = "audit log";
const CONNECTIONS: usize = 50;
const KEYS: u64 = 50_000;
/// The time for which one node is loaded. The speed of a shared machine changes from second to
/// second, by more than these features cost.
const TURN: Duration = Duration::from_millis(125);
/// The token of the token file. The nodes listen only on loopback, and hold only generated data.
pub(super) const ADMIN_TOKEN: &str = "a-token-that-only-this-benchmark-uses";

#[derive(clap::Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    rounds: Rounds,
}

/// A node with one feature, and the means to use it.
struct Contender {
    system: System,
    tls: Option<Connector>,
    token: Option<String>,
}

/// Runs the benchmark. Prints progress on standard error, and the results on standard output.
pub(crate) fn measure(arguments: &Arguments, binary: &Path, directory: &Path) -> Result<()> {
    let contenders = start(binary, directory)?;
    for contender in &contenders {
        let fill = Requests::sequential(Operation::Put, KEYS);
        contender.run(fill, Pace::Count(KEYS))?;
    }
    // Gets come first, so that they find the same files on every node.
    let mut rows = arguments.compare(&contenders, "get", Operation::Get)?;
    rows.extend(arguments.compare(&contenders, "put", Operation::Put)?);
    let audited = contenders.iter().find(|one| one.system.name == AUDIT_LOG);
    let cluster = &audited.context("no node has an audit log")?.system.cluster;
    ensure!(
        cluster.count("ringwood_audit_log_lines_total")? > KEYS as f64
            && cluster.count("ringwood_audit_log_dropped_total")? == 0.0,
        "the audit log did not record every request"
    );
    let run = arguments.rounds.results(CONNECTIONS, KEYS, rows);
    arguments.rounds.report(&SecurityRun(run))
}

/// Creates the keys and certificates in `directory`, and starts a node for each feature.
fn start(binary: &Path, directory: &Path) -> Result<Vec<Contender>> {
    let path = |name: &str| directory.join(name).display().to_string();
    let (certs, key, tokens) = (path("certs"), path("master.key"), path("tokens"));
    ringwood(binary, &["cert", "create", "--dir", &certs, "node"])?;
    ringwood(binary, &["encryption", "create-key", &key])?;
    fs::write(&tokens, ADMIN_TOKEN)?;
    let node = |name, flags: &[&str]| {
        anyhow::Ok(Contender {
            system: System::start(name, Program::Single, binary, 1, directory, flags)?,
            tls: None,
            token: None,
        })
    };

    // The optional mode admits the plain readiness probe. The load always uses TLS.
    let (cert, cert_key) = (path("certs/node/tls.crt"), path("certs/node/tls.key"));
    let flags = [
        "--tls-cert",
        &cert,
        "--tls-key",
        &cert_key,
        "--tls-mode=optional",
    ];
    let mut tls = node("TLS", &flags)?;
    tls.tls = Some(Connector::new(&directory.join("certs/ca.crt"))?);
    let mut file_token = node("file token", &["--token-file", &tokens])?;
    file_token.token = Some(ADMIN_TOKEN.into());
    let mut scoped_token = node("scoped token", &["--token-file", &tokens])?;
    scoped_token.token = Some(issue_token(binary, &scoped_token.system, &tokens)?);
    Ok(vec![
        node("plain", &[])?,
        tls,
        node("encryption", &["--encryption-key-file", &key])?,
        node(AUDIT_LOG, &["--audit-log", &path("audit.log")])?,
        file_token,
        scoped_token,
    ])
}

/// Issues a token that expires, and is limited to the prefix of the generated keys.
fn issue_token(binary: &Path, system: &System, token_file: &str) -> Result<String> {
    let url = system.cluster.address(0).to_string();
    let mut command = vec!["--url", &url, "--token-file", token_file];
    command.extend(["token", "create", "bench", "--role=writer", "--expires=1h"]);
    command.extend(["--namespace=default", "--prefix=key-"]);
    ringwood(binary, &command)
}

/// Runs a command of the binary, and returns its output.
pub(super) fn ringwood(binary: &Path, arguments: &[&str]) -> Result<String> {
    let output = Command::new(binary).args(arguments).output();
    let output = output.with_context(|| format!("{} does not start", binary.display()))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{arguments:?} failed: {errors}");
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

impl Contender {
    fn run(&self, requests: Requests, pace: Pace) -> Result<Tally> {
        let requests = requests.with_token(self.token.as_deref());
        let (cluster, tls) = (&self.system.cluster, self.tls.as_ref());
        let options = generator::Options {
            tls,
            ..Default::default()
        };
        let tally = generator::run_with(cluster, CONNECTIONS, requests, pace, options)?;
        let failure = tally.first_failure.as_deref().unwrap_or_default();
        ensure!(tally.failed == 0, "{} failed: {failure}", self.system);
        Ok(tally)
    }
}

impl Arguments {
    /// Runs one load on every contender in each round.
    fn compare(&self, contenders: &[Contender], load: &str, kind: Operation) -> Result<Vec<Row>> {
        let row = |contender: &Contender| Row {
            load: load.into(),
            system: contender.system.name.clone(),
            nodes: 1,
            rounds: Vec::new(),
        };
        let mut rows: Vec<_> = contenders.iter().map(row).collect();
        for round in 0..self.rounds.count.get() {
            let at_rest = |contender: &Contender| contender.system.cpu_time_at_rest();
            let cpu_before = contenders.iter().map(at_rest).collect::<Result<Vec<_>>>()?;
            let tallies = self.run_round(contenders, kind, round)?;
            for (at, tally) in tallies.into_iter().enumerate() {
                let system = &contenders[at].system;
                let requests = tally.latencies.len() as f64;
                eprint!("round {}, {load}, ", round + 1);
                let mut sample = system.sample(1, || Ok(tally))?;
                let cpu = system.cpu_time_at_rest()? - cpu_before[at];
                sample.cpu_us = cpu.as_secs_f64() * 1e6 / requests;
                rows[at].rounds.push(sample);
            }
        }
        Ok(rows)
    }

    /// Gives the contenders short turns, and returns the total of each.
    fn run_round(&self, all: &[Contender], kind: Operation, round: usize) -> Result<Vec<Tally>> {
        let mut totals: Vec<_> = all.iter().map(|_| Tally::default()).collect();
        let turns = self.rounds.duration().div_duration_f64(TURN) as usize;
        for turn in round * turns..(round + 1) * turns {
            for at in (0..all.len()).map(|offset| (turn + offset) % all.len()) {
                let requests = Requests::random(kind, KEYS, turn as u64 + 1);
                totals[at].extend(all[at].run(requests, Pace::Saturate(TURN))?);
            }
        }
        Ok(totals)
    }
}
