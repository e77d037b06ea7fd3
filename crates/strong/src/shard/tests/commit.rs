//! Transactions across two shards, and the requests that meet their locks.

use super::*;

/// Two shards, and a key of each.
pub(super) struct Pair {
    pub(super) home: Replicas,
    pub(super) other: Replicas,
    pub(super) home_key: String,
    pub(super) other_key: String,
}

impl Pair {
    pub(super) fn new() -> Self {
        let (home, other) = (Replicas::of(0, 2), Replicas::of(1, 2));
        let key_of = |shard: &Replicas| {
            let mut keys = (0..).map(|n: u32| n.to_string());
            keys.find(|key| shard.sharding.of_key(key.as_bytes()) == shard.id)
                .unwrap()
        };
        Self {
            home_key: key_of(&home),
            other_key: key_of(&other),
            home,
            other,
        }
    }

    pub(super) fn transfer(&self) -> ShardRequest {
        let transaction = all([increment(&self.home_key, -5), increment(&self.other_key, 5)]);
        let transaction = transaction.with_idempotency_key(bytes("transfer"));
        ShardRequest::Transact { transaction }
    }

    /// Starts the transfer, and lets the other shard prepare it.
    pub(super) fn prepare(&mut self) -> RequestId {
        let id = self.home.submit(On::Leader, self.transfer());
        deliver(&mut self.home, &mut self.other);
        self.other.commit();
        assert_eq!(self.other.follower.prepared(), 1);
        id
    }

    pub(super) fn exchange(&mut self) {
        while !self.home.network.packets.is_empty() || !self.other.network.packets.is_empty() {
            deliver(&mut self.home, &mut self.other);
            deliver(&mut self.other, &mut self.home);
        }
    }
}

fn deliver(from: &mut Replicas, to: &mut Replicas) {
    from.commit();
    for packet in from.network.arrivals(from.context.now.monotonic) {
        assert_eq!(packet.to, to.id);
        to.call(On::Leader, |shard, context, out| {
            shard.deliver(context, packet.message, out)
        });
    }
}

#[test]
fn shard_3_requests_wait_for_a_prepared_transaction() {
    let mut pair = Pair::new();
    let transfer = pair.prepare();
    let (other, key) = (&mut pair.other, &pair.other_key);
    assert_eq!(
        other.ask(On::Follower, get(key, ReadMode::Follower)).0,
        Err(Error::NotLeader)
    );
    assert_eq!(other.scan(On::Follower, first(5)), Err(Error::NotLeader));
    assert_eq!(
        record(other.ask(On::Follower, get(key, ANY_AGE)).0),
        Ok(None)
    );
    let transaction = Transaction::of(increment(key, 1));
    let write = other.submit(On::Leader, ShardRequest::Transact { transaction });
    let read = other.submit(On::Leader, get(key, ReadMode::Leader));
    let cancelled = other.submit(On::Leader, get(key, ReadMode::Leader));
    other.leader.cancel(cancelled);
    assert!(other.responses.is_empty());

    pair.exchange();
    assert!(
        verdict(pair.home.response(transfer).unwrap().0)
            .unwrap()
            .succeeded()
    );
    assert!(pair.other.response(write).is_some());
    let read = record(pair.other.response(read).unwrap().0);
    assert_eq!(read.unwrap().unwrap().value, "6");
    assert!(pair.other.responses.is_empty());
    let retry = pair.transfer();
    assert!(
        verdict(pair.home.ask(On::Leader, retry).0)
            .unwrap()
            .replayed
    );
}

#[test]
fn waiting_request_ends_with_its_deadline_or_with_the_leader() {
    let mut pair = Pair::new();
    pair.prepare();
    let (other, key) = (&mut pair.other, &pair.other_key);
    let late = other.submit(On::Leader, get(key, ReadMode::Leader));
    other.wait(5000);
    assert_eq!(other.response(late).unwrap().0, Err(Error::Contended));
    let deposed = other.submit(On::Leader, get(key, ReadMode::Leader));
    other.elect();
    assert_eq!(other.response(deposed).unwrap().0, Err(Error::NotLeader));
}

#[test]
fn new_leaders_finish_a_decided_transaction() {
    let mut pair = Pair::new();
    pair.prepare();
    deliver(&mut pair.other, &mut pair.home);
    pair.home.network.packets.clear();
    assert!(pair.home.stored_tables().contains(&Table::Decisions));
    for shard in [&mut pair.home, &mut pair.other] {
        shard.restart();
        shard.restart();
    }
    assert_eq!(pair.other.follower.prepared(), 1);
    for _ in 0..3 {
        pair.home.wait(1000);
        pair.other.wait(1000);
        pair.exchange();
    }
    assert_eq!(pair.other.get(&pair.other_key).unwrap().value, "5");
    assert_eq!(pair.other.stored_tables(), [Table::Keys, Table::Usage]);
    assert!(!pair.home.stored_tables().contains(&Table::Decisions));
}

#[test]
fn part_deletes_its_overdue_keys_in_an_entry_of_their_own() {
    let mut pair = Pair::new();
    let expiring = put_with(&pair.other_key, Expiry::After { millis: 1 }, None);
    let before = pair
        .other
        .transact(Transaction::of(expiring))
        .unwrap()
        .revision;
    pair.other.pass(1);
    pair.prepare();
    assert_eq!(pair.other.events(before).len(), 1);
    pair.exchange();
    assert_eq!(pair.other.get(&pair.other_key).unwrap().value, "5");
}

#[test]
fn idempotency_key_of_a_running_transaction_cannot_be_reused() {
    let mut pair = Pair::new();
    pair.prepare();
    let other = all([put(&pair.home_key, "1")]).with_idempotency_key(bytes("transfer"));
    assert_eq!(pair.home.transact(other), Err(Error::IdempotencyKeyReused));
    pair.exchange();
    assert_eq!(pair.home.get(&pair.home_key).unwrap().value, "-5");
}

#[test]
fn programs_on_two_shards_commit_together_and_survive_a_new_leader() {
    let mut pair = Pair::new();
    let run = |shard: &Replicas, key: &str| {
        let mut program = Script::program(&[&format!("clear, put {key} 1 h, set {key} 0 x")]);
        program.shard = shard.id;
        Operation::Run { program }
    };
    let runs = [
        run(&pair.home, &pair.home_key),
        run(&pair.other, &pair.other_key),
    ];
    let transaction = all(runs);
    let id = pair
        .home
        .submit(On::Leader, ShardRequest::Transact { transaction });
    deliver(&mut pair.home, &mut pair.other);
    pair.other.restart();
    // The prepared clear locks the whole shard, even keys that it has not seen.
    let unrelated = pair
        .other
        .submit(On::Leader, get("unrelated", ReadMode::Leader));
    assert!(pair.other.response(unrelated).is_none());
    pair.exchange();
    assert_eq!(
        verdict(pair.home.response(id).unwrap().0)
            .unwrap()
            .results
            .len(),
        2
    );
    assert!(pair.other.response(unrelated).is_some());
    let (own, foreign) = (
        format!("row {} 0", pair.other_key),
        format!("get {}", pair.home_key),
    );
    let replies = pair.other.script(&[&own, &foreign]);
    assert!(replies[0] == "x" && replies[1].starts_with(b"Invalid"));
}

#[cfg(feature = "plant")]
#[test]
#[should_panic(expected = "is_none")]
fn clear_ignores_locks_is_detected() {
    crate::injected_bugs::plant(Some(Plant::ClearIgnoresLocks));
    shard_3_clear_waits_for_a_prepared_transaction();
}

#[test]
fn shard_3_clear_waits_for_a_prepared_transaction() {
    let mut pair = Pair::new();
    pair.prepare();
    let mut program = Script::program(&["clear"]);
    program.shard = pair.other.id;
    let transaction = all([Operation::Run { program }]);
    let clear = pair
        .other
        .submit(On::Leader, ShardRequest::Transact { transaction });
    assert!(pair.other.response(clear).is_none());
    pair.exchange();
    assert!(pair.other.response(clear).is_some());
    assert_eq!(pair.other.get(&pair.other_key), None);
}

#[test]
fn cancelled_transaction_is_aborted_unless_it_is_decided() {
    let mut pair = Pair::new();
    let transfer = pair.prepare();
    pair.home.leader.cancel(transfer);
    pair.home.wait(0);
    pair.exchange();
    assert_eq!(pair.other.get(&pair.other_key), None);
}

#[test]
fn transaction_yields_to_a_claim_in_either_shard_but_does_not_starve() {
    for is_at_home in [true, false] {
        let mut pair = Pair::new();
        let (shard, key) = match is_at_home {
            true => (&mut pair.home, &pair.home_key),
            false => (&mut pair.other, &pair.other_key),
        };
        shard.queue(WaiterId::Random { number: 1 }, Want::Claim, &[key.as_str()]);
        let transfer = pair.home.submit(On::Leader, pair.transfer());
        let millis = (1..1000).find(|_| {
            pair.home.pass(1);
            pair.home.wait(0);
            pair.exchange();
            pair.home.response(transfer).is_some()
        });
        assert!(matches!(millis, Some(150..500)), "{millis:?}");
        assert_eq!(pair.other.get(&pair.other_key).unwrap().value, "5");
    }
}

#[test]
fn shard_3_plain_put_waits_for_a_prepared_transaction() {
    let mut pair = Pair::new();
    pair.prepare();
    let transaction = Transaction::of(put(&pair.other_key, "later"));
    pair.other
        .submit(On::Leader, ShardRequest::Transact { transaction });
    pair.exchange();
    let value = pair.other.get(&pair.other_key).unwrap().value;
    assert_eq!(value, "later", "the put is lost");
}

#[cfg(feature = "plant")]
#[test]
#[should_panic = "the put is lost"]
fn short_path_ignores_locks_is_detected() {
    crate::injected_bugs::plant(Some(Plant::ShortPathIgnoresLocks));
    let result = std::panic::catch_unwind(shard_3_plain_put_waits_for_a_prepared_transaction);
    crate::injected_bugs::plant(None);
    result.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
}
