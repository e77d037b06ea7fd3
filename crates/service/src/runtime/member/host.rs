//! The task that owns this node's part in its cluster, and does what it wants done.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ringwood_node::{
    AskWords, AuditStep, Audited, Cluster, ClusterEffect as Effect, ClusterInput as Input,
    ClusterMessage, HandOver, HandedOver, Joined, KeyAt, Node, Proposed, Report, Stable, Stopped,
};
use ringwood_protocol::Time;
use ringwood_protocol::causality::Path;
use ringwood_protocol::consensus;
use ringwood_protocol::handoff::{Handed, Pile};
use ringwood_protocol::topology::{Command, Namespace, Outcome, View};
use ringwood_protocol::transfer::{Failure, Page, Source};
use ringwood_types::{NodeId, PartitionId};
use ringwood_wire::{Encoded, Kind, Question};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, sleep_until};

use crate::peer::Peers;

/// How long another node's answer is waited for.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// Bytes at which a page of a partition ends.
const PAGE_LEN: u32 = 1 << 20;
const PAGE_WITHIN: Duration = Duration::from_secs(30);

const TRY_AGAIN: Duration = Duration::from_secs(1);

/// What comes to the host.
pub(super) enum Mail {
    Input(Input),
    AskedToPropose(NodeId, ringwood_node::Propose, oneshot::Sender<Proposed>),
    AskedToJoin(ringwood_node::Join, oneshot::Sender<Joined>),
    Propose {
        command: Command,
        within: Duration,
        answer: oneshot::Sender<Option<Outcome>>,
    },
    AskedToReport(oneshot::Sender<Report>),
    Look(Box<dyn FnOnce(&Cluster) + Send>),
}

/// The task's own.
pub(super) struct Host {
    pub(super) cluster: Cluster,
    pub(super) peers: Arc<Peers>,
    pub(super) mail: mpsc::UnboundedReceiver<Mail>,
    /// For answers that come later.
    pub(super) sender: mpsc::UnboundedSender<Mail>,
    pub(super) learner: Arc<Learner>,
    pub(super) stopped: watch::Sender<Option<Stopped>>,
    /// Where the cluster's time begins.
    pub(super) began: Instant,
    pub(super) waiting: Waiting,
}

/// Who waits for what.
#[derive(Default)]
pub(super) struct Waiting {
    last: u64,
    proposed: HashMap<u64, oneshot::Sender<Proposed>>,
    joined: HashMap<u64, oneshot::Sender<Joined>>,
    decided: HashMap<u64, oneshot::Sender<Option<Outcome>>>,
}

impl Waiting {
    fn next(&mut self) -> u64 {
        self.last += 1;
        self.last
    }
}

impl Host {
    /// Runs until nobody can reach it any more, or it must stop.
    pub(super) async fn run(mut self) {
        self.carry_out();
        while self.stopped.borrow().is_none() {
            let deadline = self.cluster.next_deadline();
            let due = deadline.map(|time| self.began + time.since(Time::ZERO));
            let mail = tokio::select! {
                mail = self.mail.recv() => mail,
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {
                    Some(Mail::Input(Input::Wake))
                }
            };
            let Some(mail) = mail else { return };
            self.take(mail);
            // What has come meanwhile is taken together: it often needs one write.
            while let Ok(mail) = self.mail.try_recv() {
                self.take(mail);
            }
        }
    }

    fn now(&self) -> Time {
        Time::ZERO.after(self.began.elapsed())
    }

    fn take(&mut self, mail: Mail) {
        let now = self.now();
        let input = match mail {
            Mail::Input(input) => input,
            Mail::AskedToPropose(from, propose, answer) => {
                let ask = self.waiting.next();
                self.waiting.proposed.insert(ask, answer);
                Input::AskedToPropose { ask, from, propose }
            }
            Mail::AskedToJoin(join, answer) => {
                let ask = self.waiting.next();
                self.waiting.joined.insert(ask, answer);
                Input::AskedToJoin { ask, join }
            }
            Mail::Propose {
                command,
                within,
                answer,
            } => {
                let tag = self.waiting.next();
                self.waiting.decided.insert(tag, answer);
                let until = now.after(within);
                Input::Propose {
                    tag,
                    command,
                    until,
                }
            }
            // Whoever asked may be gone by now.
            Mail::AskedToReport(answer) => return drop(answer.send(self.cluster.report(now))),
            Mail::Look(look) => return look(&self.cluster),
        };
        self.cluster.handle(now, input);
        self.carry_out();
    }

    fn carry_out(&mut self) {
        while let Some(effect) = self.cluster.poll_effect() {
            match effect {
                Effect::Tell { to, message } => {
                    let (kind, payload) = encode(&message);
                    self.peers.tell(to, kind, payload);
                }
                Effect::Propose {
                    to,
                    number,
                    propose,
                } => self.ask(to, propose, move |answer| Input::Proposed {
                    number,
                    answer,
                }),
                Effect::Join { to, number, join } => {
                    self.ask(to, join, move |answer| Input::Joined { number, answer });
                }
                // Whoever asked may be gone by now, here and below.
                Effect::AnswerProposed { ask, answer } => {
                    let asked = self.waiting.proposed.remove(&ask);
                    let _ = asked.map(|asked| asked.send(answer));
                }
                Effect::AnswerJoined { ask, answer } => {
                    let asked = self.waiting.joined.remove(&ask);
                    let _ = asked.map(|asked| asked.send(answer));
                }
                Effect::Decided { tag, outcome } => {
                    let asked = self.waiting.decided.remove(&tag);
                    let _ = asked.map(|asked| asked.send(outcome));
                }
                Effect::Page {
                    partition,
                    number,
                    source,
                    path,
                } => self.page(partition, number, source, path),
                Effect::AskWords { to, number, ask } => self.ask_words(to, number, ask),
                Effect::HandOver { number, pile } => self.hand_over(number, pile),
                Effect::Audit { partition, after } => self.audit(partition, after),
                Effect::Purge {
                    partition,
                    stable,
                    after,
                } => self.purge(partition, stable, after),
                Effect::LetGo { partition } => {
                    let node = self.learner.node.clone();
                    self.on_disk(move || {
                        let epoch = node.view().map(|view| view.epoch());
                        let gone = node.let_go(partition).unwrap_or_else(|error| {
                            tracing::warn!(%partition, %error, "a partition that has moved cannot be let go of");
                            false
                        });
                        let applied = epoch.filter(|_| gone);
                        Input::LetGone { partition, applied }
                    });
                }
                Effect::Write { number, ticket } => {
                    let sender = self.sender.clone();
                    tokio::spawn(async move {
                        let result = ticket.await.map(drop);
                        let _ = sender.send(Mail::Input(Input::Written { number, result }));
                    });
                }
                Effect::Addresses => self.connect(),
                Effect::View { view, namespaces } => self.learner.learn(view, namespaces),
                Effect::Unwell(unwell) => self.learner.node.set_health(unwell),
                Effect::Stopped(why) => {
                    tracing::error!(%why, "this node stops");
                    self.stopped.send_replace(Some(why));
                }
            }
        }
    }

    fn ask<Q: Question + Send + Sync + 'static>(
        &self,
        to: NodeId,
        question: Q,
        input: impl FnOnce(Option<Q::Answer>) -> Input + Send + 'static,
    ) where
        Q::Answer: Send,
    {
        let (peers, sender) = (Arc::clone(&self.peers), self.sender.clone());
        tokio::spawn(async move {
            let deadline = Instant::now() + ANSWER_WITHIN;
            let answer = peers.ask(to, &question, deadline).await;
            let _ = sender.send(Mail::Input(input(answer.ok())));
        });
    }

    /// Does what waits for the disk where that holds up nobody.
    fn on_disk(&self, work: impl FnOnce() -> Input + Send + 'static) {
        let sender = self.sender.clone();
        spawn_blocking(move || {
            let _ = sender.send(Mail::Input(work()));
        });
    }

    fn ask_words(&self, to: NodeId, number: u64, ask: AskWords) {
        if to != self.cluster.id() {
            return self.ask(to, ask, move |words| Input::Words { number, words });
        }
        let node = self.learner.node.clone();
        self.on_disk(move || {
            let words = node.words(&ask).ok();
            Input::Words { number, words }
        });
    }

    /// Asks for a page, and applies it.
    fn page(&self, partition: PartitionId, number: u64, source: Source, path: Path) {
        let (node, peers) = (self.learner.node.clone(), Arc::clone(&self.peers));
        let sender = self.sender.clone();
        tokio::spawn(async move {
            let result = next_page(node, &peers, partition, source, path).await;
            let _ = sender.send(Mail::Input(Input::Paged {
                partition,
                number,
                result,
            }));
        });
    }

    fn hand_over(&self, number: u64, pile: Pile) {
        let (node, peers) = (self.learner.node.clone(), Arc::clone(&self.peers));
        let sender = self.sender.clone();
        tokio::spawn(async move {
            let handed = hand_over(node, &peers, &sender, pile).await;
            let handed = handed.unwrap_or_else(|handed| handed);
            let _ = sender.send(Mail::Input(Input::Handed { number, handed }));
        });
    }

    fn audit(&self, partition: PartitionId, after: Option<KeyAt>) {
        let (node, peers) = (self.learner.node.clone(), Arc::clone(&self.peers));
        let sender = self.sender.clone();
        tokio::spawn(async move {
            let result = audit(node, &peers, partition, after).await;
            let _ = sender.send(Mail::Input(Input::Audited(result)));
        });
    }

    fn purge(&self, partition: PartitionId, stable: Stable, after: Option<KeyAt>) {
        let node = self.learner.node.clone();
        self.on_disk(move || {
            let purged = node.purge(node.now(), partition, &stable, after.as_ref());
            let purged = purged.inspect_err(|error| {
                tracing::warn!(%partition, %error, "deleted keys cannot be forgotten");
            });
            Input::Purged(purged.unwrap_or_default())
        });
    }

    /// Others are reached where they are now.
    fn connect(&self) {
        for (node, address) in self.cluster.addresses() {
            self.peers.set(node, &address);
        }
    }
}

async fn next_page(
    node: Node,
    peers: &Peers,
    partition: PartitionId,
    source: Source,
    path: Path,
) -> Result<Page, Failure> {
    let asking = node.clone();
    let next = move || asking.next_page(partition, source.incarnation, path, PAGE_LEN);
    let pull = spawn_blocking(next).await.map_err(|_| Failure::Void)??;
    let deadline = Instant::now() + PAGE_WITHIN;
    let pulled = peers.ask(source.node, &pull, deadline).await;
    let pulled = pulled.map_err(|_| Failure::Unreachable)?;
    let take = move || node.take(node.now(), &pull, &pulled);
    spawn_blocking(take).await.map_err(|_| Failure::Void)?
}

async fn audit(
    node: Node,
    peers: &Peers,
    partition: PartitionId,
    after: Option<KeyAt>,
) -> Result<Audited, Failure> {
    let here = node.clone();
    let mut step = spawn_blocking(move || here.audit(here.now(), partition, after));
    loop {
        let (to, inquiry, auditor) = match step.await.map_err(|_| Failure::Void)?? {
            AuditStep::Ask(to, inquiry, auditor) => (to, inquiry, auditor),
            AuditStep::Done(audited) => return Ok(audited),
        };
        let testimony = peers.ask(to, &inquiry, Instant::now() + PAGE_WITHIN).await;
        let testimony = testimony.map_err(|_| Failure::Unreachable)?;
        let here = node.clone();
        step = spawn_blocking(move || auditor.hear(&here, here.now(), testimony));
    }
}

async fn hand_over(
    node: Node,
    peers: &Peers,
    mail: &mpsc::UnboundedSender<Mail>,
    pile: Pile,
) -> Result<Handed, Handed> {
    let from = node.clone();
    let next = spawn_blocking(move || from.hand_over(from.now(), pile));
    let handing = next.await.map_err(|_| Handed::NotNow)??;
    let (to, question) = (handing.to(), handing.question());
    let answer = match to == node.identity().node {
        true => take_over(&node, mail, question).await,
        false => {
            let deadline = Instant::now() + PAGE_WITHIN;
            peers.ask(to, &question, deadline).await.ok()
        }
    };
    let answer = answer.ok_or(Handed::NotNow)?;
    let handed = spawn_blocking(move || node.handed_over(&handing, answer));
    handed.await.map_err(|_| Handed::NotNow)
}

/// Stores what was kept for this node. `None`: that panicked, and has told so.
pub(super) async fn take_over(
    node: &Node,
    mail: &mpsc::UnboundedSender<Mail>,
    hints: HandOver,
) -> Option<HandedOver> {
    let (node, pace) = (node.clone(), node);
    let taken = spawn_blocking(move || (node.take_over(node.now(), &hints), hints)).await;
    let (taken, hints) = taken.ok()?;
    if let Some(is_gap) = taken.is_gap(&hints) {
        let partition = hints.partition;
        let input = Input::TakenOver { partition, is_gap };
        let _ = mail.send(Mail::Input(input));
    }
    // Whoever hands over waits for the answer: so it goes no faster than the disk here.
    if let Some(delay) = pace.write_delay() {
        sleep(delay).await;
    }
    Some(taken)
}

fn encode(message: &ClusterMessage) -> (Kind, Vec<u8>) {
    match message {
        ClusterMessage::Consensus(message) => {
            let kind = match message.body {
                consensus::Body::Snapshot { .. } => Kind::ConsensusSnapshot,
                _ => Kind::Consensus,
            };
            (kind, message.to_vec())
        }
        ClusterMessage::Membership(message) => (Kind::Membership, message.to_vec()),
    }
}

/// Brings to the node what the cluster is: that waits for the disk.
pub(super) struct Learner {
    node: Node,
    /// What has not reached the node yet. Of several views the last one is enough.
    news: Mutex<News>,
    some: Notify,
    knows: watch::Sender<bool>,
}

#[derive(Clone, Default)]
struct News {
    view: Option<Arc<View>>,
    namespaces: Option<Vec<Namespace>>,
}

impl Learner {
    pub(super) fn new(node: Node) -> Self {
        Self {
            node,
            news: Mutex::default(),
            some: Notify::new(),
            knows: watch::Sender::new(false),
        }
    }

    fn learn(&self, view: Arc<View>, namespaces: Option<Vec<Namespace>>) {
        let mut news = self.news.lock().unwrap_or_else(PoisonError::into_inner);
        news.view = Some(view);
        if namespaces.is_some() {
            news.namespaces = namespaces;
        }
        drop(news);
        self.some.notify_one();
    }

    /// INVARIANT join-2
    pub(super) async fn run(self: Arc<Self>) {
        loop {
            self.some.notified().await;
            loop {
                let learner = Arc::clone(&self);
                // What panics there has told so.
                match spawn_blocking(move || learner.tell_node()).await {
                    Ok(true) | Err(_) => break,
                    Ok(false) => sleep(TRY_AGAIN).await,
                }
            }
        }
    }

    /// Whether all of it has reached the node.
    fn tell_node(&self) -> bool {
        let mut news = self.news.lock().unwrap_or_else(PoisonError::into_inner);
        let News { view, namespaces } = news.clone();
        drop(news);
        let told = match &namespaces {
            Some(all) => self.node.set_namespaces(all),
            None => Ok(()),
        };
        let told = told.and_then(|()| match &view {
            Some(view) => self.node.set_view(Arc::clone(view)),
            None => Ok(()),
        });
        if let Err(error) = told {
            tracing::error!(%error, "what the cluster has decided cannot be written down here; it is tried again");
            return false;
        }
        let me = self.node.identity().node;
        let has_me = |view: &Arc<View>| view.nodes().iter().any(|node| node.id == me);
        // What it was welcomed with may be of before it was let in.
        if view.as_ref().is_some_and(has_me) {
            self.knows.send_replace(true);
        }
        news = self.news.lock().unwrap_or_else(PoisonError::into_inner);
        // What has come meanwhile stays.
        if news.view.as_ref().map(|view| view.epoch()) == view.as_ref().map(|view| view.epoch()) {
            *news = News::default();
        }
        true
    }

    /// Whether the node knows what its cluster is, with itself in it.
    pub(super) fn knows(&self) -> watch::Receiver<bool> {
        self.knows.subscribe()
    }
}
