//! The driver of each node's cluster state machine.
//!
//! Executes the state machine's effects (control-plane messages, disk writes, streaming, hinted
//! handoff, scrubbing and view updates) and feeds the results back as inputs. Also handles joins.

use std::time::Duration;

use ringwood_env::Random;
use ringwood_env::faulty::CrashMode;
use ringwood_node::{
    ClusterEffect as Effect, ClusterInput as Input, ClusterMessage, ClusterParams, HintDelivery,
    HintDeliveryResponse, HintPage, JoinRequest, JoinResponse, Node, ProposeRequest,
    ProposeResponse, PullRequest, PullResponse, ScrubRequest, ScrubResponse, ScrubSession,
    ScrubStep, StatusRequest, StatusResponse, StopReason, VersionReport,
};
use ringwood_protocol::causality::Path;
use ringwood_protocol::handoff::HandoffResult;
use ringwood_protocol::streaming::{Failure, Source};
use ringwood_protocol::topology::{Command, Plan, Refused};
use ringwood_types::{NodeId, PartitionId};

use super::{Event, Message, OLD_PEER, World};
use crate::member::{Member, Newcomer, Up, Waiting};
use crate::mix::Aim;
use crate::queue::{MILLI, Moment, SECOND};

/// How long a proposed topology change is retried.
pub(super) const CHANGES_WITHIN: Moment = 5 * SECOND;
/// The timeout of a control-plane request. A new node's join request has a longer one.
const PATIENCE: Moment = 2 * SECOND;
const NEWCOMERS_PATIENCE: Moment = 10 * SECOND;
/// The delay before a new node retries its join request.
const PAUSE: Moment = 200 * MILLI;
/// The page size for streaming, in bytes. It is small so that a transfer takes several pages.
const PAGE_LEN: u32 = 64;
/// The number of a page request whose result no state machine waits for.
const NO_NUMBER: u64 = u64::MAX;

/// A control-plane message between nodes.
#[derive(Clone)]
pub(super) enum Letter {
    /// A one-way message, with the sender's id and index.
    Tell(NodeId, usize, ClusterMessage),
    /// A request. The response carries the same number.
    Question(u64, Question),
    Answer(u64, Answer),
}

#[derive(Clone)]
pub(super) enum Question {
    Propose(NodeId, ProposeRequest),
    Join(JoinRequest),
    Pull(PullRequest),
    Words(StatusRequest),
    HandOver(HintDelivery),
    Inquiry(ScrubRequest),
    Version,
}

#[derive(Clone)]
pub(super) enum Answer {
    Proposed(ProposeResponse),
    Joined(JoinResponse),
    Pulled(PullResponse),
    Words(StatusResponse),
    HandedOver(HintDeliveryResponse),
    Testimony(ScrubResponse),
    Version(VersionReport),
}

/// A request that awaits its response.
pub(super) struct Asked {
    /// The sender's index and its `life` counter.
    from: (usize, u64),
    about: About,
}

enum About {
    Propose(u64),
    /// A join request sent by a member, to check whether another member is running.
    Lives(u64),
    /// A new node's join request.
    Welcome(Newcomer),
    Page(PartitionId, u64, PullRequest),
    Words(u64),
    HandOver(u64, HintPage),
    Audit(Box<ScrubSession>),
    Version(u64),
}

impl World {
    /// Passes an input to a node's cluster state machine and executes the resulting effects.
    pub(super) fn tell_cluster(&mut self, at: usize, input: Input) {
        let now = self.time();
        self.members[at].show(self.now);
        if let Some(up) = &mut self.members[at].up {
            up.cluster.handle(now, input);
            self.check_tokens(at);
            self.carry_out(at);
        }
    }

    pub(super) fn came(&mut self, at: usize, life: u64, input: Input) {
        if self.members[at].life == life {
            self.tell_cluster(at, input);
        }
    }

    pub(super) fn wake_cluster(&mut self, at: usize, life: u64) {
        let until = self.members[at].paused_until;
        if self.members[at].life != life {
            return;
        }
        if until > self.now {
            let event = Event::WakeCluster { member: at, life };
            return self.queue.push(until, event);
        }
        if let Some(up) = &mut self.members[at].up {
            up.wakes = None;
            self.tell_cluster(at, Input::Wake);
        }
    }

    pub(super) fn carry_out(&mut self, at: usize) {
        while let Some(up) = &mut self.members[at].up
            && let Some(effect) = up.cluster.poll_effect()
        {
            self.carry_out_one(at, effect);
        }
        let member = &mut self.members[at];
        // A readmission replaces the log in which the node is the only voter.
        member.is_outgrown = member.is_outgrown && (!member.is_up() || member.votes_alone());
        let life = member.life;
        if let Some(up) = &mut self.members[at].up
            && let Some(deadline) = up.cluster.next_deadline()
        {
            let deadline = deadline.micros().max(self.now + 1);
            if up.wakes.is_none_or(|wakes| deadline < wakes) {
                up.wakes = Some(deadline);
                let event = Event::WakeCluster { member: at, life };
                self.queue.push(deadline, event);
            }
        }
    }

    fn carry_out_one(&mut self, at: usize, effect: Effect) {
        let Some(Up { node, cluster, .. }) = &self.members[at].up else {
            return;
        };
        let (node, me) = (node.clone(), cluster.id());
        match effect {
            Effect::Send { to, message } => {
                if let Some(to) = self.address(at, to) {
                    let letter = Letter::Tell(me, at, message);
                    self.send(at, to, Message::Letter(letter));
                }
            }
            Effect::Propose {
                to,
                number,
                propose,
            } => {
                self.check_rebuild_sources(at, &propose.0.command);
                let question = Question::Propose(me, propose);
                self.inquire(at, self.address(at, to), About::Propose(number), question);
            }
            Effect::Join { to, number, join } => {
                let question = Question::Join(join);
                self.inquire(at, self.address(at, to), About::Lives(number), question);
            }
            Effect::PullChunk {
                partition,
                number,
                source,
                path,
            } => {
                if path == Path::Full && self.hits(Aim::RepairWhileFilled, 0.3) {
                    self.ask_for_page(at, &node, (partition, NO_NUMBER), source, Path::Fast);
                }
                self.ask_for_page(at, &node, (partition, number), source, path);
            }
            Effect::RequestStatus {
                to,
                number,
                request,
            } => {
                let to = if to == me {
                    Some(at)
                } else {
                    self.address(at, to)
                };
                self.inquire(at, to, About::Words(number), Question::Words(request));
            }
            Effect::RequestVersion { to, number } => {
                let about = About::Version(number);
                self.inquire(at, self.address(at, to), about, Question::Version);
            }
            Effect::PlanRebalance(topology) => {
                self.report.rebalances += u64::from(self.began > 0);
                let plan = Box::new(Plan::balance(&topology));
                self.soon(at, Input::RebalancePlanned(plan));
            }
            Effect::DeliverHints { number, queue } => {
                match node.hints().next_page(node.now(), queue) {
                    Ok(handing) => {
                        let to = self.address(at, handing.target());
                        let question = Question::HandOver(handing.request());
                        self.inquire(at, to, About::HandOver(number, handing), question);
                    }
                    Err(handed) => self.soon(
                        at,
                        Input::HintsDelivered {
                            number,
                            result: handed,
                        },
                    ),
                }
            }
            Effect::Scrub { partition, after } => {
                self.audit(at, node.scrub().begin(node.now(), partition, after));
            }
            Effect::Purge {
                partition,
                stable,
                after,
            } => {
                self.check_purge(&node, partition, &stable);
                let purged = node
                    .streaming()
                    .purge(node.now(), partition, &stable, after.as_ref());
                let purged = self.members[at].unless_faulty(purged).unwrap_or_default();
                self.report.purged += purged.keys;
                self.soon(at, Input::Purged(purged));
            }
            Effect::CleanUp { partition } => {
                self.members[at].said.remove(&partition);
                let epoch = node.view().map(|view| view.epoch());
                let gone = self.members[at].unless_faulty(node.streaming().clean_up(partition))
                    == Some(true);
                let applied = epoch.filter(|_| gone);
                self.soon(at, Input::CleanedUp { partition, applied });
            }
            Effect::ReplyToPropose { call_id, answer } => {
                self.reply(at, call_id, Answer::Proposed(answer));
            }
            Effect::ReplyToJoin { call_id, answer } => {
                self.reply(at, call_id, Answer::Joined(answer))
            }
            Effect::Write { number, ticket } => {
                self.persist(at, ticket, Waiting::Cluster(number));
            }
            Effect::View { view, namespaces } => {
                self.check_decided(at);
                let life = self.members[at].life;
                let up = self.members[at].up.as_mut().expect("it is up");
                up.news.view = Some(view);
                if namespaces.is_some() {
                    up.news.namespaces = namespaces;
                }
                let takes = 1 + self.random.below(self.mix.disk_max);
                let event = Event::Learn { member: at, life };
                self.queue.push(self.now + takes, event);
            }
            Effect::Unhealthy(unwell) => {
                #[cfg(feature = "plant")]
                self.planted_suspicion(unwell.keys());
                node.placement().set_health(unwell);
            }
            Effect::ProposalEnded { .. } | Effect::Addresses => {}
            Effect::Stopped(why) => self.stopped(at, why),
        }
    }

    fn ask_for_page(
        &mut self,
        at: usize,
        node: &Node,
        (partition, number): (PartitionId, u64),
        source: Source,
        path: Path,
    ) {
        match node
            .streaming()
            .next_pull(partition, source.incarnation, path, PAGE_LEN)
        {
            Ok(pull) => {
                let about = About::Page(partition, number, pull.clone());
                let to = self.address(at, source.node);
                self.inquire(at, to, about, Question::Pull(pull));
            }
            Err(failure) => self.soon(at, paged(partition, number, Err(failure))),
        }
    }

    fn audit(&mut self, at: usize, step: Result<ScrubStep, Failure>) {
        match step {
            Ok(ScrubStep::Request(to, inquiry, auditor)) => {
                let question = Question::Inquiry(inquiry);
                self.inquire(at, self.address(at, to), About::Audit(auditor), question);
            }
            Ok(ScrubStep::Done(found)) => {
                self.check_audited(at, &found);
                self.soon(at, Input::Scrubbed(Ok(found)));
            }
            Err(failure) => self.soon(at, Input::Scrubbed(Err(failure))),
        }
    }

    /// Schedules the result of local work as an input to the cluster state machine.
    fn soon(&mut self, member: usize, input: Input) {
        let life = self.members[member].life;
        let event = Event::Came {
            member,
            life,
            input,
        };
        self.queue.push(self.now + 1, event);
    }

    /// Returns the index of `node` according to the addresses known to member `at`.
    pub(super) fn address(&self, at: usize, node: NodeId) -> Option<usize> {
        let up = self.members[at].up.as_ref()?;
        if up.cluster.id() == node {
            return Some(at);
        }
        let addresses = up.cluster.addresses();
        let (_, address) = addresses.into_iter().find(|(one, _)| *one == node)?;
        address.parse().ok()
    }

    /// Sends a request. Without a destination, the request times out immediately.
    fn inquire(&mut self, from: usize, to: Option<usize>, about: About, question: Question) {
        self.last_letter += 1;
        let number = self.last_letter;
        let life = self.members[from].life;
        let asked = Asked {
            from: (from, life),
            about,
        };
        let patience = match (to, &asked.about) {
            (None, _) => 1,
            (Some(_), About::Welcome(_)) => NEWCOMERS_PATIENCE,
            _ => PATIENCE,
        };
        self.asked.insert(number, asked);
        self.queue
            .push(self.now + patience, Event::Unanswered { number });
        if let Some(to) = to {
            let letter = Letter::Question(number, question);
            self.send(from, to, Message::Letter(letter));
        }
    }

    fn reply(&mut self, at: usize, number: u64, answer: Answer) {
        if let Some(Asked { from, .. }) = self.asked.get(&number) {
            let letter = Letter::Answer(number, answer);
            self.send(at, from.0, Message::Letter(letter));
        }
    }

    pub(super) fn read_letter(&mut self, at: usize, letter: Letter) {
        match letter {
            Letter::Tell(from, place, message) => {
                let address = place.to_string();
                let node = from;
                self.tell_cluster(at, Input::PeerAddress { node, address });
                self.tell_cluster(at, Input::Received { from, message });
            }
            Letter::Question(call_id, question) => self.asked(at, call_id, question),
            Letter::Answer(number, answer) => self.answered(number, Some(answer)),
        }
    }

    fn asked(&mut self, at: usize, call_id: u64, question: Question) {
        let Some(node) = self.node(at) else {
            // The node is down, so the connection is refused.
            let back = self.now + self.delay();
            return self.queue.push(back, Event::Unanswered { number: call_id });
        };
        match question {
            Question::Propose(from, propose) => {
                self.tell_cluster(
                    at,
                    Input::ProposeRequested {
                        call_id,
                        from,
                        propose,
                    },
                );
            }
            Question::Join(join) => self.tell_cluster(at, Input::JoinRequested { call_id, join }),
            Question::Version if at == OLD_PEER && self.began == 0 && self.mix.strong.is_none() => {
            }
            Question::Version => {
                let up = self.members[at].up.as_ref().expect("it is up");
                self.reply(at, call_id, Answer::Version(up.cluster.version_report()));
            }
            Question::Pull(pull) => {
                let pulled = node.streaming().pull(&pull);
                #[cfg(feature = "plant")]
                let pulled = self.planted_page(&node, &pull, pulled);
                self.reply(at, call_id, Answer::Pulled(pulled));
            }
            Question::Inquiry(inquiry) => {
                self.reply(
                    at,
                    call_id,
                    Answer::Testimony(node.scrub().respond(&inquiry)),
                );
            }
            Question::Words(words) => {
                if let Some(words) = self.members[at].unless_faulty(node.streaming().status(&words))
                {
                    self.note_said(at, &words);
                    self.note_statuses(&words);
                    self.aim_crash(Aim::CrashAfterWord, at);
                    self.reply(at, call_id, Answer::Words(words));
                }
            }
            Question::HandOver(hints) => {
                let arrived = &hints;
                #[cfg(feature = "plant")]
                let arrived = &self.planted_hints(arrived);
                let taken = node.hints().receive(node.now(), arrived);
                self.check_taken(at, &hints, &taken);
                if let Some(is_gap) = taken.needs_repair(&hints) {
                    let partition = hints.partition;
                    self.tell_cluster(at, Input::HintsReceived { partition, is_gap });
                }
                self.reply(at, call_id, Answer::HandedOver(taken));
            }
        }
    }

    /// Handles the response to a request, or its timeout if `answer` is `None`.
    pub(super) fn answered(&mut self, number: u64, answer: Option<Answer>) {
        let Some(Asked { from, about }) = self.asked.remove(&number) else {
            return;
        };
        let (at, life) = from;
        if self.members[at].life != life {
            return;
        }
        let input = match (about, answer) {
            (About::Propose(number), Some(Answer::Proposed(answer))) => {
                let answer = Some(answer);
                Input::ProposeReplied { number, answer }
            }
            (About::Propose(number), _) => Input::ProposeReplied {
                number,
                answer: None,
            },
            (About::Lives(number), Some(Answer::Joined(answer))) => {
                let answer = Some(answer);
                Input::JoinReplied { number, answer }
            }
            (About::Lives(number), _) => Input::JoinReplied {
                number,
                answer: None,
            },
            (About::Welcome(newcomer), Some(Answer::Joined(answer))) => {
                return self.welcomed(at, newcomer, answer);
            }
            (About::Welcome(_), _) => return self.ask_to_join(at, life, None),
            (About::Page(partition, number, pull), Some(Answer::Pulled(pulled))) => {
                let Some(node) = self.node(at) else { return };
                let result = node.streaming().apply(node.now(), &pull, &pulled);
                if result.is_ok_and(|page| page.ended.is_some()) {
                    self.check_held(at);
                }
                paged(partition, number, result)
            }
            (About::Page(partition, number, _), _) => {
                paged(partition, number, Err(Failure::Unreachable))
            }
            (About::Audit(auditor), Some(Answer::Testimony(testimony))) => {
                let Some(node) = self.node(at) else { return };
                return self.audit(at, auditor.on_response(&node, node.now(), testimony));
            }
            (About::Version(number), Some(Answer::Version(report))) => {
                let report = Some(report);
                Input::VersionReplied { number, report }
            }
            (About::Version(number), _) => Input::VersionReplied {
                number,
                report: None,
            },
            (About::Audit(_), _) => Input::Scrubbed(Err(Failure::Unreachable)),
            (About::Words(number), Some(Answer::Words(response))) => {
                let response = Some(response);
                Input::StatusReplied { number, response }
            }
            (About::Words(number), _) => Input::StatusReplied {
                number,
                response: None,
            },
            (About::HandOver(number, handing), Some(Answer::HandedOver(answer))) => {
                let Some(node) = self.node(at) else { return };
                let handed = node.hints().acknowledge(&handing, answer);
                Input::HintsDelivered {
                    number,
                    result: handed,
                }
            }
            (About::HandOver(number, _), _) => Input::HintsDelivered {
                number,
                result: HandoffResult::NotNow,
            },
        };
        self.tell_cluster(at, input);
    }

    /// Sends a new node's join request to `address`, or to a random node.
    pub(super) fn ask_to_join(&mut self, at: usize, life: u64, address: Option<usize>) {
        let member = &self.members[at];
        let Some(newcomer) = member.newcomer.filter(|_| member.life == life) else {
            return;
        };
        let anywhere = || self.random.index(self.members.len());
        let to = address.unwrap_or_else(anywhere);
        let join = JoinRequest(member.site.to_new_node(newcomer.id, newcomer.start));
        self.tell(|| format!("n{at} asks n{to} to be let in"));
        let to = Some(to).filter(|&to| !self.members[to].is_outgrown);
        self.inquire(at, to, About::Welcome(newcomer), Question::Join(join));
    }

    fn welcomed(&mut self, at: usize, newcomer: Newcomer, answer: JoinResponse) {
        let life = self.members[at].life;
        self.tell(|| match &answer {
            JoinResponse::Accepted(welcome) => format!("n{at} is let in as {}", welcome.node),
            answer => format!("n{at} is told {answer:?}"),
        });
        let address = match answer {
            JoinResponse::Accepted(welcome) => {
                let joins = ClusterParams::of(*welcome, newcomer.start);
                return self.come_up(at, Some(joins));
            }
            JoinResponse::Redirect(_, address) => address.parse().ok(),
            // The node was admitted, missed the response and was then removed. Its process exits,
            // and the next one joins with a new identity.
            JoinResponse::Refused(Refused::NodeRemoved { .. }) => return self.begin_anew(at),
            // The contacted node may still consider the previous process on this machine to be
            // running.
            JoinResponse::Refused(_)
            | JoinResponse::MemberRunning(_)
            | JoinResponse::RetryLater => None,
        };
        let event = Event::Join {
            member: at,
            life,
            address,
        };
        self.queue.push(self.now + PAUSE, event);
    }

    pub(super) fn come_up(&mut self, at: usize, joins: Option<ClusterParams>) {
        self.members[at].start(self.now, joins);
        if !self.members[at].is_up() {
            return self
                .queue
                .push(self.now + SECOND, Event::Start { member: at });
        }
        self.tell(|| format!("n{at} is up"));
        self.check_said(at);
        self.note_token_floor(at);
        for group in std::mem::take(&mut self.members[at].minted_groups).into_values() {
            self.check_group(at, &group);
        }
        self.carry_out(at);
        self.request_turn(at);
    }

    pub(super) fn learn(&mut self, at: usize, life: u64) {
        if self.members[at].life == life
            && let Some(up) = &mut self.members[at].up
        {
            let learned = up.learn();
            if self.members[at].unless_faulty(learned).is_none() {
                self.queue
                    .push(self.now + SECOND, Event::Learn { member: at, life });
            }
            self.check_held(at);
            self.request_turn(at);
        }
    }

    /// Handles a node that stops itself.
    fn stopped(&mut self, at: usize, why: StopReason) {
        self.drop_work(at);
        self.tell(|| format!("n{at} stops: {why}"));
        self.members[at].crash(CrashMode::LoseAll);
        match why {
            StopReason::Removed => self.members[at].is_spare = true,
            // The operator restarts the node, as its message advises.
            StopReason::Superseded { generation }
                if self.members[at].may_be_superseded_by(generation) =>
            {
                self.queue
                    .push(self.now + SECOND, Event::Start { member: at });
            }
            // The operator also follows the advice of these two messages.
            StopReason::Diverged if self.members[at].is_outgrown => {
                self.report.diverged += 1;
                self.begin_anew(at);
            }
            StopReason::StaleSoleVoter if self.members[at].is_outgrown => {
                self.queue
                    .push(self.now + SECOND, Event::Start { member: at });
            }
            why => self.broken = Some((20, format!("{at} stops: {why}"))),
        }
    }

    /// Prepares member 0 to found a cluster of the previous release together with members 1 and 2,
    /// which must be asking to join.
    pub(super) fn prepare_old_cluster(&mut self) -> ClusterParams {
        self.members[0].newcomer = Some(self.draw_newcomer());
        let founder = |member: &Member| {
            let Newcomer { id, start } = member.newcomer.expect("it has not joined");
            member.site.to_new_node(id, start)
        };
        let founders = self.members[..3].iter().map(founder).collect();
        self.members[0].prepare_founding(founders)
    }

    fn draw_newcomer(&self) -> Newcomer {
        Newcomer {
            id: NodeId::new(self.random.next_u64()),
            start: self.random.next_u64(),
        }
    }

    /// Gives a node an empty disk and makes it ask to join.
    pub(super) fn begin_anew(&mut self, at: usize) {
        let newcomer = self.draw_newcomer();
        self.drop_work(at);
        self.tell(|| format!("n{at} has an empty disk"));
        self.members[at].begin_anew(self.random.next_u64(), newcomer);
        let life = self.members[at].life;
        self.ask_to_join(at, life, None);
    }

    /// Proposes a topology command on a random node.
    pub(super) fn propose(&mut self, command: Command) {
        let at = self.random.index(self.members.len());
        self.propose_at(at, command, Duration::from_micros(CHANGES_WITHIN));
    }

    /// Proposes a topology command on one node, which retries it for `patience`.
    pub(super) fn propose_at(&mut self, at: usize, command: Command, patience: Duration) {
        if self.members[at].is_outgrown {
            return;
        }
        let until = self.time().after(patience);
        let propose = Input::Propose {
            tag: 0,
            command,
            until,
        };
        self.tell_cluster(at, propose);
    }
}

fn paged(
    partition: PartitionId,
    number: u64,
    result: Result<ringwood_protocol::streaming::Page, Failure>,
) -> Input {
    Input::ChunkPulled {
        partition,
        number,
        result,
    }
}
