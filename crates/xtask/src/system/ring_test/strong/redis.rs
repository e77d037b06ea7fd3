//! Sends Redis commands for the strong namespace to random nodes.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use fastrand::Rng;
use ringwood_testkit::resp::{Connection, Value};
use ringwood_testkit::wait;

use super::NAME;
use crate::system::ring_test::cluster::Urls;
use crate::system::ring_test::nodes::PORTS;
use crate::system::ring_test::requests::Outcome;

pub(super) const PATIENCE: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(100);

/// The Redis listeners of the present members.
#[derive(Clone)]
pub(super) struct Listeners(pub(super) Urls);

impl Listeners {
    /// Sends a command, and returns its reply if it was applied. Fails on an error that no fault explains.
    pub(super) fn send(
        &self,
        draw: &mut Rng,
        command: &[&str],
    ) -> Result<(Outcome, Option<Value>)> {
        let urls = self.0.get();
        let Ok(mut connection) = connect(&urls[draw.usize(..urls.len())]) else {
            return Ok((Outcome::NotApplied, None));
        };
        let outcome = match connection.call(command) {
            Ok(reply) if !reply.is_error() => return Ok((Outcome::Applied, Some(reply))),
            Ok(reply) => match reply.text().split(' ').next() {
                Some("TRYAGAIN" | "LOADING") => Outcome::NotApplied,
                Some("UNCONFIRMED") => Outcome::Unknown,
                _ => bail!("{command:?} is refused: {reply:?}"),
            },
            Err(_) => Outcome::Unknown,
        };
        Ok((outcome, None))
    }

    /// Reads a list of numbers from a cluster without faults.
    pub(super) fn list(&self, key: &str) -> Result<Vec<usize>> {
        let reply = wait::retry(PATIENCE, PAUSE, || {
            let (_, reply) = self.send(&mut Rng::with_seed(0), &["LRANGE", key, "0", "-1"])?;
            reply.with_context(|| format!("cannot read {key}"))
        })?;
        numbers(&reply)
    }
}

/// Returns the numbers in a reply.
pub(super) fn numbers(reply: &Value) -> Result<Vec<usize>> {
    reply
        .leaves()
        .iter()
        .map(|item| Ok(item.text().parse()?))
        .collect()
}

fn connect(url: &str) -> Result<Connection> {
    let mut address: SocketAddr = url.trim_start_matches("http://").parse()?;
    address.set_port(address.port() + PORTS);
    let mut connection = Connection::open(address)?;
    let reply = connection.call(&["SELECT", NAME])?;
    ensure!(!reply.is_error(), "cannot select the namespace: {reply:?}");
    Ok(connection)
}
