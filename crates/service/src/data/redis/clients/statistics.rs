//! [`Statistics`]: the calls of each command, the errors, and the hits and misses of reads, for `INFO`.
//!
//! The keys are looked up on other nodes, possibly more than once. Hits and misses are therefore
//! counted from the replies: a null, an empty collection or a length of 0 is a miss.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use ringwood_env::Striped;
use ringwood_redis::command::{Command, Group, Id, Scope, Spec};
use ringwood_redis::resp::{Protocol, Reply};
use ringwood_redis::session::{CommandStats, ServerFacts};

/// The limits on the prefixes of errors, which scripts can choose. An error beyond them counts as `ERR`.
const PREFIXES_MAX: usize = 128;
const PREFIX_LEN_MAX: usize = 32;

#[derive(Default)]
pub(in crate::data::redis) struct Statistics {
    stripes: Striped<Stripe>,
    /// The number of error replies, by prefix.
    errors: Mutex<BTreeMap<String, u64>>,
}

struct Stripe {
    /// Indexed by [`Id`].
    commands: Vec<Totals>,
    hits: AtomicU64,
    misses: AtomicU64,
}

#[derive(Default)]
struct Totals {
    calls: AtomicU64,
    nanos: AtomicU64,
    failures: AtomicU64,
}

impl Default for Stripe {
    fn default() -> Self {
        Self {
            commands: Spec::supported().map(|_| Totals::default()).collect(),
            hits: AtomicU64::new(0),
            misses: AtomicU64::new(0),
        }
    }
}

impl Statistics {
    /// Counts `commands` that have run together, and divides their time evenly.
    #[inline]
    pub(in crate::data::redis) fn count_batch(&self, commands: &[Command], took: Duration) {
        for alike in commands.chunk_by(|a, b| a.spec().id == b.spec().id) {
            let calls = alike.len() as u64;
            self.add(
                alike[0].spec(),
                calls,
                nanos(took) / commands.len() as u64 * calls,
            );
        }
    }

    pub(in crate::data::redis) fn count_call(&self, spec: &Spec, took: Duration) {
        self.add(spec, 1, nanos(took));
    }

    /// Counts an error, or the hits and misses of a read.
    #[inline]
    pub(in crate::data::redis) fn count_reply(&self, command: &Command, reply: &Reply) {
        let spec = command.spec();
        let is_lookup = match spec.writes() {
            true => matches!(spec.id, Id::GetDel | Id::GetEx | Id::GetSet),
            false => spec.scope == Scope::Keys && spec.group != Group::Scripting,
        };
        if !self.count_failure(spec, reply) && is_lookup {
            let keys = match spec.id {
                Id::MGet | Id::Exists | Id::Touch => command.args().len() as u64 - 1,
                _ => 1,
            };
            let misses = misses(spec.id, keys, reply).min(keys);
            self.count_lookups(keys - misses, misses);
        }
    }

    /// Counts `reply` if it is an error, and returns whether it is one.
    #[inline]
    pub(in crate::data::redis) fn count_failure(&self, spec: &Spec, reply: &Reply) -> bool {
        let is_error = match reply {
            Reply::Encoded(bytes) => bytes.starts_with(b"-"),
            other => matches!(other, Reply::Error(_)),
        };
        if is_error {
            self.count_error(reply);
            self.stripes.own().commands[spec.id as usize]
                .failures
                .fetch_add(1, Relaxed);
        }
        is_error
    }

    /// Counts the prefix of `error`.
    #[cold]
    pub(in crate::data::redis) fn count_error(&self, error: &Reply) {
        let text = match error {
            Reply::Error(error) => error.text().as_bytes(),
            Reply::Encoded(bytes) => bytes.get(1..).unwrap_or_default(),
            _ => return,
        };
        let mut errors = self.errors.lock().unwrap_or_else(PoisonError::into_inner);
        let prefix = text
            .split(u8::is_ascii_whitespace)
            .next()
            .filter(|word| (1..=PREFIX_LEN_MAX).contains(&word.len()))
            .filter(|word| word.iter().all(u8::is_ascii_uppercase))
            .and_then(|word| str::from_utf8(word).ok())
            .filter(|word| errors.len() < PREFIXES_MAX || errors.contains_key(*word));
        *errors
            .entry(prefix.unwrap_or("ERR").to_owned())
            .or_default() += 1;
    }

    #[inline]
    pub(in crate::data::redis) fn count_lookups(&self, hits: u64, misses: u64) {
        let stripe = self.stripes.own();
        for (total, count) in [(&stripe.hits, hits), (&stripe.misses, misses)] {
            if count > 0 {
                total.fetch_add(count, Relaxed);
            }
        }
    }

    pub(in crate::data::redis) fn describe(&self, facts: &mut ServerFacts) {
        let sum = |counter: &dyn Fn(&Stripe) -> &AtomicU64| {
            self.stripes
                .all()
                .iter()
                .map(|one| counter(one).load(Relaxed))
                .sum()
        };
        (facts.hits, facts.misses) = (sum(&|one| &one.hits), sum(&|one| &one.misses));
        let all = Spec::supported().map(|spec| CommandStats {
            name: spec.name,
            calls: sum(&|one| &one.commands[spec.id as usize].calls),
            nanos: sum(&|one| &one.commands[spec.id as usize].nanos),
            failures: sum(&|one| &one.commands[spec.id as usize].failures),
        });
        facts.command_stats = all.filter(|one| one.calls > 0).collect();
        let errors = self.errors.lock().unwrap_or_else(PoisonError::into_inner);
        facts.errors = Vec::from_iter(errors.clone());
    }

    #[inline]
    fn add(&self, spec: &Spec, calls: u64, nanos: u64) {
        let totals = &self.stripes.own().commands[spec.id as usize];
        totals.calls.fetch_add(calls, Relaxed);
        totals.nanos.fetch_add(nanos, Relaxed);
    }
}

fn nanos(time: Duration) -> u64 {
    time.as_nanos().try_into().unwrap_or(u64::MAX)
}

/// Returns for how many of its `keys` the command `id` has found nothing.
fn misses(id: Id, keys: u64, reply: &Reply) -> u64 {
    match reply {
        Reply::Encoded(bytes) => encoded_misses(id, keys, bytes),
        Reply::Array(items) if id == Id::MGet => {
            items.iter().map(|item| misses(Id::Get, 1, item)).sum()
        }
        Reply::Array(items) | Reply::Set(items) => items.is_empty().into(),
        Reply::Integer(_) | Reply::Status(_) => {
            encoded_misses(id, keys, &reply.to_bytes(Protocol::Resp2))
        }
        other => matches!(other, Reply::Null | Reply::NullArray).into(),
    }
}

fn encoded_misses(id: Id, keys: u64, mut reply: &[u8]) -> u64 {
    match id {
        Id::Exists | Id::Touch => keys.saturating_sub(take_number(&mut reply).unwrap_or(0) as u64),
        Id::MGet => {
            take_number(&mut reply);
            let mut skip_string = || {
                let len = take_number(&mut reply)?;
                reply.split_off(..len + 2)
            };
            (0..keys).map(|_| u64::from(skip_string().is_none())).sum()
        }
        Id::HLen | Id::LLen | Id::SCard | Id::StrLen | Id::XLen | Id::ZCard => {
            (reply == b":0\r\n").into()
        }
        _ => matches!(
            reply,
            [b'_', ..]
                | [b'$' | b'*', b'-', ..]
                | [b'*' | b'%' | b'~', b'0', ..]
                | b":-2\r\n"
                | b"+none\r\n"
        )
        .into(),
    }
}

/// Removes the first line of `reply`, and returns its number unless it is a null.
fn take_number(reply: &mut &[u8]) -> Option<usize> {
    let end = reply.iter().position(|&byte| byte == b'\r')?;
    let line = reply.split_off(..end + 2)?;
    str::from_utf8(line.get(1..end)?).ok()?.parse().ok()
}
