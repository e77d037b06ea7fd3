//! Runs the clients of a strong namespace on threads, and checks their results at the end.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use fastrand::Rng;
use ringwood_testkit::threads;
use serde_json::{Value, json};

use super::super::cluster::Urls;
use super::super::requests::{Counts, Requests};
use super::history::History;
use super::watcher::Watcher;
use super::{NAMESPACE, account, bank, counter};

/// One step of a client. A thread repeats it until the load ends or the step finds a violation.
pub(super) type Step<'a> = Box<dyn FnMut() -> Result<()> + Send + 'a>;

/// The whole work of one thread. Its argument is set when the load ends.
type Task<'a> = Box<dyn FnOnce(&AtomicBool) -> Result<()> + Send + 'a>;

/// Makes one attempt to write, and returns whether it was committed.
type Act = fn(&mut Requests, &mut Rng, &mut History) -> Result<bool>;

/// The clients that transfer, increment and watch.
pub(super) struct Clients {
    requests: Requests,
    bank: Vec<Writer>,
    counters: Vec<Writer>,
    watcher: Watcher,
}

struct Writer {
    requests: Requests,
    draw: Rng,
    act: Act,
    history: History,
    committed: u64,
}

impl Clients {
    /// Opens the clients' accounts and `further` ones, and creates `count` writers of each kind.
    pub(super) fn open(urls: &Urls, seed: u64, count: u64, further: &[String]) -> Result<Self> {
        let mut seeds = Rng::with_seed(!seed);
        let mut draw = || seeds.fork();
        let mut requests = Requests::new(urls.clone(), draw());
        let keys = bank::keys().chain([counter::KEY.to_owned()]);
        account::open_all(
            &mut requests,
            &mut draw(),
            keys.chain(further.iter().cloned()),
        )?;
        let watcher = Watcher::start(&mut requests, urls.clone(), draw())?;
        let mut writers = |act: Act| -> Vec<_> {
            let writer = |_| Writer {
                requests: Requests::new(urls.clone(), draw()),
                draw: draw(),
                act,
                history: History::default(),
                committed: 0,
            };
            (0..count).map(writer).collect()
        };
        Ok(Self {
            requests,
            bank: writers(bank::act),
            counters: writers(counter::increment),
            watcher,
        })
    }

    /// Runs `disturb` while these clients and those in `steps` work. Its argument tells whether a
    /// client has found a violation.
    pub(super) fn work_during<'a, T>(
        &'a mut self,
        mut steps: Vec<Step<'a>>,
        disturb: impl FnOnce(&dyn Fn() -> bool) -> Result<T>,
    ) -> Result<T> {
        for writer in self.bank.iter_mut().chain(&mut self.counters) {
            steps.push(Box::new(move || writer.step()));
        }
        let watcher = &mut self.watcher;
        let follow = move |ended: &AtomicBool| watcher.follow(|_| ended.load(Ordering::Relaxed));
        let mut tasks: Vec<Task<'a>> = vec![Box::new(follow)];
        for mut step in steps {
            tasks.push(Box::new(move |ended: &AtomicBool| {
                while !ended.load(Ordering::Relaxed) {
                    step()?;
                }
                Ok(())
            }));
        }
        Ok(threads::during(tasks, |task, ended| task(ended), disturb)?.1)
    }

    /// Checks the final state, the events and the history, and returns the figures. `history` has the
    /// requests of other clients.
    pub(super) fn check(mut self, mut history: History) -> Result<Value> {
        let committed = |writers: &[Writer]| writers.iter().map(|one| one.committed).sum::<u64>();
        let (transfers, increments) = (committed(&self.bank), committed(&self.counters));
        ensure!(transfers > 0 && increments > 0, "no write was committed");
        let (accounts, _) = account::scan(&mut self.requests, NAMESPACE)?;
        bank::check(&accounts, transfers)?;
        counter::check(&accounts, increments)?;
        let mut answers = Counts::default();
        for writer in self.bank.iter_mut().chain(&mut self.counters) {
            answers.add(writer.requests.counts());
            history.append(&mut writer.history);
        }
        Ok(json!({
            "transfers": transfers,
            "increments": increments,
            "serializable_transactions": history.check(&accounts)?,
            "events": self.watcher.catch_up(&accounts)?,
            "answers": answers.to_json(),
        }))
    }
}

impl Writer {
    fn step(&mut self) -> Result<()> {
        let is_committed = (self.act)(&mut self.requests, &mut self.draw, &mut self.history)?;
        self.committed += u64::from(is_committed);
        thread::sleep(Duration::from_millis(self.draw.u64(..10)));
        self.requests.check_understood()
    }
}
