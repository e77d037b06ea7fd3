//! A Redis queue: a producer pushes numbered jobs, and a blocked consumer moves them to a second list.
//!
//! In the end the two lists must hold every confirmed job once and in order, and no refused job.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use anyhow::{Result, bail, ensure};

use super::super::NAME;
use super::super::clients::Step;
use crate::draw::Draw;
use crate::server::resp::Connection;
use crate::system::ring_test::requests::Outcome;

const PAUSE: Duration = Duration::from_millis(40);

pub(super) struct Queue {
    listeners: Vec<SocketAddr>,
    /// The outcome of the push of each job.
    pushes: Mutex<Vec<Outcome>>,
}

impl Queue {
    /// Uses `count` listeners on consecutive ports.
    pub(super) fn new(first: SocketAddr, count: u16) -> Self {
        let listeners = (0..count).map(|at| SocketAddr::new(first.ip(), first.port() + at));
        Self {
            listeners: listeners.collect(),
            pushes: Mutex::default(),
        }
    }

    pub(super) fn producer(&self, mut draw: Draw) -> Step<'_> {
        Box::new(move || {
            let job = self.pushes().len().to_string();
            let outcome = self.send(&mut draw, &["RPUSH", "waiting", &job])?;
            self.pushes().push(outcome);
            thread::sleep(PAUSE);
            Ok(())
        })
    }

    pub(super) fn consumer(&self, mut draw: Draw) -> Step<'_> {
        let command = ["BLMOVE", "waiting", "done", "LEFT", "RIGHT", "1"];
        Box::new(move || self.send(&mut draw, &command).map(drop))
    }

    /// Checks both lists, and returns the number of jobs that the consumer has moved.
    pub(super) fn check(&self) -> Result<usize> {
        let mut connection = connect(self.listeners[0])?;
        let mut read = |list| -> Result<Vec<usize>> {
            let reply = connection.call(&["LRANGE", list, "0", "-1"])?;
            ensure!(!reply.is_error(), "cannot read {list}: {reply:?}");
            reply
                .items()
                .iter()
                .map(|job| Ok(job.text().parse()?))
                .collect()
        };
        let (done, pushes) = (read("done")?, self.pushes());
        ensure!(!done.is_empty(), "no job was consumed");
        let mut jobs = [&done[..], &read("waiting")?].concat();
        ensure!(
            BTreeSet::from_iter(&jobs).len() == jobs.len(),
            "a job occurs twice: {jobs:?}"
        );
        jobs.retain(|&job| pushes[job] != Outcome::Unknown);
        let confirmed =
            Vec::from_iter((0..pushes.len()).filter(|&job| pushes[job] == Outcome::Applied));
        ensure!(
            jobs == confirmed,
            "the lists hold {jobs:?}, not {confirmed:?}"
        );
        Ok(done.len())
    }

    /// Sends a write to a random node. Fails on an error that no fault explains.
    fn send(&self, draw: &mut Draw, command: &[&str]) -> Result<Outcome> {
        let Ok(mut connection) = connect(self.listeners[draw.index(self.listeners.len())]) else {
            return Ok(Outcome::NotApplied);
        };
        Ok(match connection.call(command) {
            Ok(reply) if !reply.is_error() => Outcome::Applied,
            Ok(reply)
                if ["TRYAGAIN", "LOADING"]
                    .iter()
                    .any(|start| reply.text().starts_with(start)) =>
            {
                Outcome::NotApplied
            }
            Ok(reply) if reply.text().starts_with("UNCONFIRMED") => Outcome::Unknown,
            Ok(reply) => bail!("{command:?} is refused: {reply:?}"),
            Err(_) => Outcome::Unknown,
        })
    }

    fn pushes(&self) -> MutexGuard<'_, Vec<Outcome>> {
        self.pushes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn connect(address: SocketAddr) -> Result<Connection> {
    let mut connection = Connection::open(address)?;
    let reply = connection.call(&["SELECT", NAME])?;
    ensure!(!reply.is_error(), "cannot select the namespace: {reply:?}");
    Ok(connection)
}
