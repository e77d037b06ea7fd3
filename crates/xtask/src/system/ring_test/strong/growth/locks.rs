//! Clients that compete for one lock. It must have one holder at a time, and increasing tokens.
//!
//! The leases outlast the test, so a lock that ends before its release was lost in a split.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use fastrand::Rng;
use serde_json::{Value, json};

use super::super::NAMESPACE;
use super::super::account::until_done;
use super::super::clients::Step;
use crate::system::ring_test::cluster::Urls;
use crate::system::ring_test::requests::Requests;

const KEY: &str = "lock";
const HOLD: Duration = Duration::from_millis(200);

/// The lock, as its contenders see it.
#[derive(Default)]
pub(super) struct Lock {
    is_held: AtomicBool,
    last_token: AtomicU64,
    turns: AtomicU64,
}

impl Lock {
    pub(super) fn contender(&self, urls: &Urls, draw: Rng) -> Step<'_> {
        let mut requests = Requests::new(urls.clone(), draw);
        Box::new(move || self.take_turn(&mut requests))
    }

    /// Returns how often the lock was held.
    pub(super) fn check(&self) -> Result<u64> {
        let turns = self.turns.load(SeqCst);
        ensure!(turns > 0, "the lock was never held");
        Ok(turns)
    }

    fn take_turn(&self, requests: &mut Requests) -> Result<()> {
        let lease = post(
            requests,
            "leases",
            &json!({ "ttl": 3600, "for_key": KEY }),
            "lease",
        )?;
        let (route, body) = (
            format!("locks/{KEY}"),
            json!({ "lease": lease.to_string(), "wait_ms": 2000 }),
        );
        let token = post(requests, &route, &body, "token")?;
        ensure!(
            !self.is_held.swap(true, SeqCst),
            "two clients hold the lock"
        );
        let previous = self.last_token.swap(token, SeqCst);
        ensure!(previous < token, "token {token} follows {previous}");
        thread::sleep(HOLD);
        let again = post(requests, &route, &body, "token")?;
        ensure!(again == token, "the holder of token {token} gets {again}");
        self.is_held.store(false, SeqCst);
        self.turns.fetch_add(1, SeqCst);
        let path = format!("{NAMESPACE}/leases/{lease}");
        until_done(|| requests.send("DELETE", &path, &[("idempotency-key", &path)], ()))?;
        requests.check_understood()
    }
}

/// Repeats a request until it succeeds, and returns the number in `field` of its response.
fn post(requests: &mut Requests, route: &str, body: &Value, field: &str) -> Result<u64> {
    let told = until_done(|| requests.post(&format!("{NAMESPACE}/{route}"), body));
    let reply: Value =
        serde_json::from_str(&told.with_context(|| format!("{route} {body}"))?.body)?;
    let number = reply[field].as_str();
    Ok(number
        .with_context(|| format!("{reply} lacks {field}"))?
        .parse()?)
}
