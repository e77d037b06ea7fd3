//! Runs two commands against a model of two roles, in every order of their steps.

use std::collections::HashSet;

use crate::{Action, Goal, Outcome, Reply, Role, Side, Switch, Term};

/// Two namespaces, whose uids are their indexes.
#[derive(Clone, Debug)]
struct Roles([(u64, Role); 2]);

#[derive(Clone, Debug)]
struct Command {
    switch: Switch,
    /// The index of the namespace to promote.
    standby: usize,
}

impl Roles {
    fn new() -> Self {
        Self([(0, Role::Primary), (0, follower_of(0))])
    }

    fn term(&self, index: usize) -> Term {
        Term {
            uid: index.to_string(),
            number: self.0[index].0,
        }
    }

    fn set(&mut self, expected: &Term, role: Role) -> Reply {
        let index: usize = expected.uid.parse().unwrap();
        if self.term(index) != *expected {
            return Reply::Ended;
        }
        self.0[index] = (expected.number + 1, role);
        Reply::Term(self.term(index))
    }

    fn perform(&mut self, action: &Action, standby: usize) -> Reply {
        let source = 1 - standby;
        match action {
            Action::Read(side) => {
                let index = if *side == Side::Source {
                    source
                } else {
                    standby
                };
                Reply::Role(self.term(index), self.0[index].1.clone())
            }
            Action::CatchUp if self.0[standby].1 != follower_of(source) => Reply::Failed,
            Action::CatchUp => self.set(&self.term(standby), follower_of(source)),
            Action::EndFeeder(term) => self.set(term, follower_of(source)),
            Action::Stop { source, .. } => self.set(source, Role::Stopped),
            Action::Demote(term) => self.set(term, follower_of(standby)),
            Action::Promote(term) | Action::Resume(term) => self.set(term, Role::Primary),
            _ => Reply::Done,
        }
    }
}

fn follower_of(index: usize) -> Role {
    Role::Standby {
        source: Some(index.to_string()),
    }
}

fn command(standby: usize) -> Command {
    Command {
        switch: Switch::new(Goal::Promote),
        standby,
    }
}

/// Runs a promotion of namespace 1. The step with the index `fault` gets `reply`, after it took effect or not.
fn run(roles: &mut Roles, fault: Option<(usize, bool, Reply)>) -> Outcome {
    let mut switch = Switch::new(Goal::Promote);
    let mut step = 0;
    loop {
        let action = switch.action();
        if let Action::End(outcome) = action {
            return outcome;
        }
        let reply = match &fault {
            Some((at, takes_effect, reply)) if *at == step => {
                if *takes_effect {
                    roles.perform(&action, 1);
                }
                reply.clone()
            }
            _ => roles.perform(&action, 1),
        };
        switch.advance(reply);
        step += 1;
    }
}

#[test]
fn outcome_is_true_after_a_failure_of_any_step_and_a_second_run_finishes() {
    for at in 0..13 {
        for takes_effect in [false, true] {
            for reply in [Reply::Failed, Reply::Ended] {
                let mut roles = Roles::new();
                match run(&mut roles, Some((at, takes_effect, reply))) {
                    Outcome::Switched => assert_eq!(roles.0[1].1, Role::Primary),
                    Outcome::Aborted => assert_ne!(roles.0[0].1, follower_of(1)),
                    outcome => assert_eq!(outcome, Outcome::Unfinished),
                }
                run(&mut roles, None);
                assert_eq!(
                    roles.0.map(|(_, role)| role),
                    [follower_of(1), Role::Primary]
                );
            }
        }
    }
}

#[test]
fn standby_that_its_mirror_releases_meanwhile_does_not_count_as_switched() {
    let mut roles = Roles::new();
    let mut switch = Switch::new(Goal::Promote);
    while switch.action() != Action::CatchUp {
        switch.advance(roles.perform(&switch.action(), 1));
    }
    roles.set(&roles.term(1), Role::Primary);
    switch.advance(Reply::Ended);
    switch.advance(roles.perform(&switch.action(), 1));
    assert_eq!(switch.action(), Action::End(Outcome::AlreadyPrimary));
}

#[test]
#[ignore = "slow"]
fn switch_1_two_commands_never_make_two_primaries() {
    for second in [0, 1] {
        let mut seen = HashSet::new();
        let mut open = vec![(Roles::new(), [command(1), command(second)])];
        while let Some((roles, commands)) = open.pop() {
            // A stopped namespace can become a primary at any time.
            let has_standby =
                (roles.0.iter()).any(|(_, role)| matches!(role, Role::Standby { .. }));
            assert!(has_standby, "{roles:?} after {commands:?}");
            for index in 0..commands.len() {
                let (mut roles, mut commands) = (roles.clone(), commands.clone());
                let Command { switch, standby } = &mut commands[index];
                switch.advance(roles.perform(&switch.action(), *standby));
                if seen.insert(format!("{roles:?}{commands:?}")) {
                    open.push((roles, commands));
                }
            }
        }
    }
}
