//! The cases of nested transactions that the simulator's random ones do not reach.

use super::*;

impl Replicas {
    fn nested(&mut self, nested: Nested, page_len: u32) -> Result<NestedResult, Error> {
        match self.run(Operation::Nested {
            nested: Box::new(nested),
            page_len,
        })? {
            OpResult::Nested { result } => Ok(result),
            other => panic!("{other:?}"),
        }
    }

    fn run_step(&mut self, step: Step) -> Result<StepResult, Error> {
        Ok(self.nested(Nested::of(step), 1)?.results.remove(0))
    }

    fn first_page(&mut self, step: Step) -> RangePage {
        match self.run_step(step) {
            Ok(StepResult::Range { page }) => page,
            other => panic!("{other:?}"),
        }
    }
}

fn write(key: &str, value: Option<&str>, lease: Option<LeaseId>, keeps_lease: bool) -> Step {
    Step::Put {
        key: bytes(key),
        value: value.map(bytes),
        lease,
        keeps_lease,
        wants_previous: false,
    }
}

#[test]
fn put_keeps_the_value_or_the_lease_of_an_existing_key() {
    let mut shard = Replicas::new();
    let lease = shard.grant(10);
    assert_eq!(
        shard.run_step(write("k", None, None, false)),
        Err(Error::KeyNotFound)
    );
    assert_eq!(
        shard.run_step(write("k", Some("1"), None, true)),
        Err(Error::KeyNotFound)
    );
    for (step, value, has_lease) in [
        (write("k", Some("1"), Some(lease), false), "1", true),
        (write("k", Some("2"), None, true), "2", true),
        (write("k", None, None, false), "2", false),
    ] {
        shard.run_step(step).unwrap();
        assert_eq!(shard.get("k").unwrap().value, value);
        assert_eq!(
            shard.first_page(Step::LeaseKeys { lease }).items.len(),
            usize::from(has_lease)
        );
        let operand = Operand::Lease {
            number: lease.get().cast_signed(),
        };
        let compares = vec![Compare {
            range: KeyRange::ALL,
            is: Comparison::Equal,
            operand,
        }];
        assert_eq!(
            shard
                .nested(
                    Nested {
                        compares,
                        ..Nested::default()
                    },
                    1
                )
                .unwrap()
                .succeeded,
            has_lease
        );
    }
}

#[test]
fn nested_2_a_read_reports_a_committed_revision_before_it_is_applied() {
    let mut shard = Replicas::new();
    shard.run(put("k", "1")).unwrap();
    shard.context.commit_index = shard.last();
    let read = Operation::Nested {
        nested: Box::default(),
        page_len: 1,
    };
    assert_eq!(
        shard.transact(Transaction::of(read)).unwrap().revision,
        shard.last()
    );
}

#[test]
fn nested_3_later_parts_of_a_read_ignore_later_writes() {
    let mut shard = Replicas::new();
    shard.pass(1000);
    shard.keep_versions_for(Some(60_000));
    shard
        .transact(all([put("a", "3"), put("b", "1"), put("c", "2")]))
        .unwrap();
    let read = RangeRead {
        sort_by: SortBy::Value,
        keys_only: true,
        count: true,
        ..RangeRead::new(KeyRange::ALL, 2)
    };
    let mut page = shard.first_page(read.clone().into());
    assert_eq!(page.count, 1);
    shard.transact(all([put("b", "9"), put("d", "0")])).unwrap();
    while let Some(next) = page.next_read(&read) {
        page.extend(&read, shard.first_page(next.into()));
    }
    assert_eq!(
        Vec::from_iter(page.items.iter().map(|item| item.key.clone())),
        ["b", "c"]
    );
    assert!(page.items.iter().all(|item| item.record.value.is_empty()));
    assert_eq!((page.count, page.more), (3, true));
}

#[test]
fn load_refuses_a_revision_that_the_shard_could_issue_itself() {
    let mut shard = Replicas::new();
    let record = Record {
        revision: shard.last(),
        created: shard.last(),
        version: 1,
        ..Record::default()
    };
    let item = Box::new(Item {
        key: bytes("k"),
        record,
    });
    assert!(matches!(
        shard.run_step(Step::Load { item }),
        Err(Error::Invalid { .. })
    ));
}

#[test]
fn validation_and_decoding_refuse_the_same_depth() {
    let sharding = Replicas::new().sharding;
    let mut nested = Nested::of(write("k", Some("1"), None, false));
    let mut result = NestedResult::default();
    for levels in 1..=limits::NESTING_MAX + 1 {
        let is_valid = levels <= limits::NESTING_MAX;
        let transaction = Transaction::of(Operation::Nested {
            nested: Box::new(nested.clone()),
            page_len: 1,
        });
        assert_eq!(transaction.validate(&sharding).is_ok(), is_valid);
        assert_eq!(
            Transaction::decode(&transaction.to_vec()).ok(),
            is_valid.then_some(transaction)
        );
        assert_eq!(
            NestedResult::decode(&result.to_vec()).ok(),
            is_valid.then(|| result.clone())
        );
        nested = Nested::of(Step::Nested { nested });
        result = NestedResult {
            succeeded: true,
            results: vec![StepResult::Nested { result }],
        };
    }
}
