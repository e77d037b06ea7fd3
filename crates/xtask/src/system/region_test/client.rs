//! A client of the region test. It stays in one region, and checks its own keys against a model.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use fastrand::Rng;
use serde_json::Value;
use ureq::Agent;
use ureq::http::{Method, Request};

use super::{PATIENCE, POLL, Region};
use crate::http::{self, ask};
use crate::system::ring_test::are_equal;

/// The keys that are written once before the cut, and deleted during it.
const OLD_KEYS: u64 = 8;
/// The keys that exist before the load starts, including the old ones.
const FIRST_KEYS: u64 = 24;
/// The load adds a key after this many writes, so that not every write is overwritten later.
const WRITES_PER_NEW_KEY: u64 = 20;
const PAUSE: Duration = Duration::from_millis(40);
/// The server's timeout for a write that cannot succeed.
const STRICT_TIMEOUT_MS: &str = "2000";
const REPLICAS: usize = 6;

/// A value, or `None` for a deleted or missing key.
type State = Option<String>;

/// The states in which a read may find a key.
#[derive(Debug, Default)]
struct Model {
    acknowledged: State,
    /// Writes with an unknown outcome, which may take effect at any later time.
    in_doubt: BTreeSet<State>,
}

/// The requests of one client during one step.
#[derive(Debug, Default)]
pub(super) struct Counts {
    pub(super) served: usize,
    pub(super) failures: Vec<String>,
}

pub(super) struct Client {
    name: String,
    /// The text by which an error names the other region.
    other_region: &'static str,
    urls: Vec<String>,
    agent: Agent,
    draw: Rng,
    writes: u64,
    keys: BTreeMap<u64, Model>,
}

impl Model {
    fn allows(&self, state: &State) -> bool {
        self.acknowledged == *state || self.in_doubt.contains(state)
    }
}

impl Counts {
    /// Allows one failure in a hundred requests, because six nodes share the machine.
    pub(super) fn ensure_served(&self) -> Result<()> {
        let (served, failed) = (self.served, self.failures.len());
        ensure!(
            served > 0 && failed * 100 <= served,
            "a client had {served} requests served and {failed} failed, the first with {:?}",
            self.failures.first()
        );
        Ok(())
    }
}

impl Client {
    pub(super) fn new(region: &Region, number: u64) -> Self {
        Self {
            name: format!("{}-{number}", region.name),
            other_region: match region.name {
                "eu" => "region us",
                _ => "region eu",
            },
            urls: region.urls.clone(),
            agent: http::agent(),
            draw: Rng::with_seed(number),
            writes: 0,
            keys: BTreeMap::new(),
        }
    }

    pub(super) fn fill(&mut self) -> Result<()> {
        (0..FIRST_KEYS).try_for_each(|key| self.must_write(key, Method::PUT))
    }

    /// Deletes keys of which the other region keeps a live copy until the link returns.
    pub(super) fn delete_old_keys(&mut self) -> Result<()> {
        (0..OLD_KEYS).try_for_each(|key| self.must_write(key, Method::DELETE))
    }

    /// Puts, deletes and reads keys at `quorum` until `is_over` is set.
    pub(super) fn work(&mut self, is_over: &AtomicBool) -> Result<Counts> {
        let mut counts = Counts::default();
        loop {
            let keys = FIRST_KEYS - OLD_KEYS + self.writes / WRITES_PER_NEW_KEY;
            let key = OLD_KEYS + self.draw.u64(..keys);
            let failure = match self.draw.u64(..4) {
                0 => {
                    let url = self.any_url();
                    self.read(&url, key)?
                }
                1 => self.write(key, Method::DELETE, "quorum")?,
                _ => self.write(key, Method::PUT, "quorum")?,
            };
            counts.served += usize::from(failure.is_none());
            counts.failures.extend(failure.map(|one| one.to_string()));
            if is_over.load(Relaxed) {
                return Ok(counts);
            }
            thread::sleep(PAUSE);
        }
    }

    /// Writes a new key at each level that needs the other region, which must fail. Returns the
    /// error for `each-quorum`.
    pub(super) fn write_to_both_regions(&mut self) -> Result<Value> {
        let mut last = Value::Null;
        for level in ["all", "each-quorum"] {
            let failure = self.write(self.writes, Method::PUT, level)?;
            last = failure.with_context(|| format!("a write at {level} succeeded in the cut"))?;
            let detail = last["detail"].as_str().unwrap_or_default();
            ensure!(
                last["retryable"] == true && detail.contains(self.other_region),
                "unclear error at {level}: {last}"
            );
        }
        Ok(last)
    }

    /// Checks that all replicas of each key are equal, and that both regions return a state that
    /// the model allows. Returns the number of keys.
    pub(super) fn check(&self, regions: &[Region]) -> Result<usize> {
        for &key in self.keys.keys() {
            until_equal(&self.urls[0], "default", &self.key_name(key))?;
            for region in regions {
                if let Some(failure) = self.read(&region.urls[0], key)? {
                    bail!("{} cannot be read: {failure}", self.key_name(key));
                }
            }
        }
        Ok(self.keys.len())
    }

    fn must_write(&mut self, key: u64, method: Method) -> Result<()> {
        match self.write(key, method, "quorum")? {
            Some(failure) => bail!("{} cannot be written: {failure}", self.key_name(key)),
            None => Ok(()),
        }
    }

    /// Sends a put or a delete, and records its outcome. Returns the server's error, if any.
    fn write(&mut self, key: u64, method: Method, level: &str) -> Result<Option<Value>> {
        self.writes += 1;
        let state = (method == Method::PUT).then(|| format!("write {}", self.writes));
        let url = format!("{}/kv/{}", self.any_url(), self.key_name(key));
        let mut request = Request::builder().method(method).uri(url);
        request = request.header("ringwood-consistency", level);
        if level != "quorum" {
            request = request.header("ringwood-timeout-ms", STRICT_TIMEOUT_MS);
        }
        let request = request.body(state.clone().unwrap_or_default())?;
        let mut response = self.agent.run(request)?;
        let body = response.body_mut().read_to_string()?;
        let model = self.keys.entry(key).or_default();
        if response.status().is_success() {
            model.acknowledged = state;
            return Ok(None);
        }
        let problem: Value = serde_json::from_str(&body).context(body)?;
        match problem["outcome"].as_str() {
            Some("not_applied") => {}
            Some("applied") => model.acknowledged = state,
            Some("unknown") => drop(model.in_doubt.insert(state)),
            _ => bail!("the error has no outcome: {problem}"),
        }
        Ok(Some(problem))
    }

    /// Reads a key and compares it with the model. Returns the server's error, if any.
    fn read(&self, url: &str, key: u64) -> Result<Option<Value>> {
        let name = self.key_name(key);
        let mut response = self.agent.get(format!("{url}/kv/{name}")).call()?;
        let body = response.body_mut().read_to_string()?;
        let state = match response.status().as_u16() {
            200 => Some(body),
            404 => None,
            _ => return Ok(Some(body.into())),
        };
        let unwritten = Model::default();
        let model = self.keys.get(&key).unwrap_or(&unwritten);
        ensure!(
            model.allows(&state),
            "{url} returns {state:?} for {name}, but the client expects {model:?}"
        );
        Ok(None)
    }

    fn any_url(&mut self) -> String {
        self.urls[self.draw.usize(..self.urls.len())].clone()
    }

    fn key_name(&self, key: u64) -> String {
        format!("{}-{key}", self.name)
    }
}

/// Waits until all six replicas of a key are equal, and returns one of them. It starts no repair,
/// because the cluster must converge without an operator.
pub(super) fn until_equal(url: &str, namespace: &str, key: &str) -> Result<Value> {
    let path = format!("/v1/cluster/where?versions=true&namespace={namespace}&key={key}");
    let began = Instant::now();
    loop {
        let found = ask(url, &path)?;
        let replicas = found["replicas"].as_array().context("it has replicas")?;
        if replicas.len() == REPLICAS && are_equal(replicas, 0) {
            return Ok(replicas[0].clone());
        }
        ensure!(began.elapsed() < PATIENCE, "the replicas differ: {found:#}");
        thread::sleep(POLL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn model_rejects_a_lost_write_and_a_returning_key() {
        let value = |text: &str| Some(text.to_owned());
        let deleted = Model {
            acknowledged: None,
            in_doubt: [value("unknown")].into(),
        };
        assert!(deleted.allows(&None) && deleted.allows(&value("unknown")));
        assert!(!deleted.allows(&value("old")));
        let written = Model {
            acknowledged: value("new"),
            ..Model::default()
        };
        assert!(!written.allows(&None) && !written.allows(&value("old")));
    }
}
