//! [`Family`]: a shard that splits, its neighbour and its children, with a table in place of the
//! metadata group.

use ringwood_control::topology::{ShardEntry, ShardState, ShardTable};

use super::*;

pub(super) const PARENT: usize = 0;
pub(super) const NEIGHBOUR: usize = 1;
pub(super) const LOWER: usize = 2;
pub(super) const UPPER: usize = 3;
pub(super) const SETTINGS: SplitSettings = SplitSettings {
    chunk_len: 600,
    load_len_min: u64::MAX,
    retention: Duration::from_secs(1),
    release_after: Duration::MAX,
};

pub(super) struct Family {
    pub(super) shards: [Replicas; 4],
    pub(super) table: ShardTable,
    pub(super) settings: SplitSettings,
    /// The parent's latest report other than a confirmation.
    pub(super) outcome: Option<Report>,
    /// Whether the metadata group confirms the split.
    pub(super) confirms: bool,
    /// The revision that the other replicas of the children have.
    pub(super) replicated: Revision,
    /// The messages to this shard wait in their senders.
    pub(super) unreachable: Option<usize>,
}

impl Family {
    /// Returns the shards at the start of a split.
    pub(super) fn new() -> Self {
        let mut family = Self {
            shards: [0, 1, 2, 3].map(|id| Replicas::of(id, 2)),
            table: ShardTable::hashed(2),
            settings: SETTINGS,
            outcome: None,
            confirms: true,
            replicated: Revision::new(u64::MAX),
            unreachable: None,
        };
        family.table.begin(0, None).unwrap();
        family.publish();
        family
    }

    /// Returns the key with this `number` among those of `shard`.
    pub(super) fn key(&self, shard: usize, number: usize) -> String {
        let Replicas { sharding, id, .. } = &self.shards[shard];
        let keys = (0..u32::MAX).map(|n| format!("k{n}"));
        keys.filter(|key| sharding.owns(*id, key.as_bytes()))
            .nth(number)
            .unwrap()
    }

    /// Gives both replicas of `shard` a view with `table`.
    pub(super) fn show(&mut self, shard: usize, table: ShardTable) {
        let one = &mut self.shards[shard];
        one.sharding = Sharding::new(PartitionCount::new(2).unwrap(), 0, Routing::WholeKey)
            .with_table(Some(Arc::new(table)));
        one.leader.configure(&one.sharding);
        one.follower.configure(&one.sharding);
        self.review(shard);
    }

    pub(super) fn publish(&mut self) {
        (0..4).for_each(|shard| self.show(shard, self.table.clone()));
    }

    pub(super) fn edit(&mut self, change: impl FnOnce(&mut Vec<ShardEntry>)) {
        let mut entries = Vec::from_iter(self.table.iter().cloned());
        change(&mut entries);
        self.table = ShardTable::decode(&(entries, self.table.next_id()).to_vec()).unwrap();
    }

    pub(super) fn review(&mut self, shard: usize) {
        let mut report = None;
        self.shards[shard].call(On::Leader, |one, context, out| {
            report = one.review_split(context, self.settings, out)
        });
        match report {
            Some(Report::Confirm { .. }) if self.confirms => {
                self.edit(|entries| entries[PARENT].confirmations += 1);
                self.show(PARENT, self.table.clone());
            }
            Some(Report::Confirm { .. }) | None => {}
            outcome => self.outcome = outcome,
        }
    }

    pub(super) fn is_sealed(&self) -> bool {
        !self.shards[PARENT].leader.is_open()
    }

    /// Runs until the children are filled, and finishes the split without publishing that.
    pub(super) fn fill(&mut self) {
        self.run_until(|family| family.outcome.is_some());
        let Some(Report::Finish { sealed, filled, .. }) = self.outcome else {
            panic!("{:?}", self.outcome);
        };
        self.table
            .finish(0, sealed.get(), filled.map(Revision::get));
    }

    pub(super) fn finish(&mut self) {
        self.fill();
        self.publish();
    }

    /// Runs until the parent asks for an abort, performs it, and returns the reason.
    pub(super) fn abort(&mut self) -> AbortReason {
        self.run_until(|family| family.outcome.is_some());
        let Some(Report::Abort { reason, .. }) = self.outcome else {
            panic!("{:?}", self.outcome);
        };
        self.edit(|entries| {
            entries.truncate(LOWER);
            entries[PARENT].state = ShardState::Serving;
        });
        self.show(PARENT, self.table.clone());
        reason
    }

    /// Starts a transaction that increments a key of `home` and one of `other`.
    pub(super) fn transfer(&mut self, home: usize, other: usize) -> RequestId {
        let transaction = all([home, other].map(|shard| increment(&self.key(shard, 0), 1)));
        self.shards[home].submit(On::Leader, ShardRequest::Transact { transaction })
    }
}

impl Stepped for Family {
    const STEP: Duration = Duration::from_millis(20);
    const STEPS_MAX: usize = 4000;

    /// Lets 20 ms pass on each shard, commits its entries and delivers its messages.
    fn step(&mut self) {
        for from in 0..4 {
            self.shards[from].pass(20);
            self.shards[from].call(On::Leader, Shard::wake);
            self.review(from);
            self.shards[from].commit();
            let network = &mut self.shards[from].network;
            for packet in network.take_if(|one| Some(one.to.index()) != self.unreachable) {
                let receiver = &mut self.shards[packet.to.index()];
                receiver.call(On::Leader, |one, context, out| match packet.message {
                    Message::Import { origin, effects } => {
                        one.import(context, &origin, &effects, self.replicated, out)
                    }
                    message => one.deliver(context, message, out),
                });
            }
        }
    }

    fn describe(&self) -> String {
        format!("The outcome is {:?}", self.outcome)
    }
}

impl Replicas {
    /// Returns the errors with which the leader and the follower refuse `request`.
    pub(super) fn refusals(&self, request: &ShardRequest) -> [Option<Error>; 2] {
        [&self.leader, &self.follower].map(|one| one.refusal(request))
    }

    /// Commits and writes all entries, and returns the rows that a split copies, without their slot.
    pub(super) fn copied_rows(&mut self) -> Vec<(Vec<u8>, Vec<u8>)> {
        self.stored_tables();
        let range = KeyRange::prefix(self.leader.state.slot().prefix().to_vec().into());
        let rows = self
            .store
            .keyspace
            .range(range.bounds(), &Default::default());
        let rows = rows.unwrap().entries().map(Result::unwrap);
        rows.map(|(key, value)| (key[Slot::LEN..].to_vec(), value[..].to_vec()))
            .filter(|(key, _)| ![Table::Usage as u8, Table::Split as u8].contains(&key[0]))
            .collect()
    }
}
