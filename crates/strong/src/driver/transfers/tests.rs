//! Transfers over a simulated link that loses, repeats and reorders items.

use ringwood_env::SeededRandom;
use ringwood_types::NamespaceId;

use super::*;
use crate::model::Verdict;

const SENDER: NodeId = NodeId::new(1);
const RECEIVER: NodeId = NodeId::new(2);

fn response() -> Item {
    let lens = [0, PIECE_LEN - 40, 1, 0, 2 * PIECE_LEN + 7, 300, 0];
    let output = (1_u8..)
        .zip(lens)
        .map(|(byte, len)| Bytes::from(vec![byte; len]))
        .collect();
    let verdict = Verdict {
        results: vec![OpResult::Ran { output }],
        ..Verdict::default()
    };
    let result = Ok(ShardResponse::Verdict { verdict });
    Item::Response { id: 7, result }
}

fn sender() -> Transfers {
    let (mut sender, namespace) = (Transfers::default(), NamespaceId::new(1));
    let (group, subject) = (
        GroupId {
            namespace,
            shard: 0,
        },
        Subject::Response { id: 7 },
    );
    sender.start(Time::ZERO, (RECEIVER, 1), group, subject, response());
    sender
}

#[test]
fn item_arrives_intact_over_a_faulty_link_and_leaves_no_state() {
    for seed in 0..20 {
        let (random, mut now) = (SeededRandom::new(seed), Time::ZERO);
        let (mut sender, mut receiver) = (sender(), Transfers::default());
        let (mut link, mut arrived) = (VecDeque::new(), Vec::new());
        while !(sender.is_idle() && receiver.is_idle() && link.is_empty()) {
            for (_, item) in sender.output.drain(..).chain(receiver.output.drain(..)) {
                assert!(item.to_vec().len() < PIECE_LEN + 100);
                match random.below(6) {
                    0 => {}
                    1 => link.extend([item.to_vec(), item.to_vec()]),
                    _ => link.push_front(item.to_vec()),
                }
            }
            match link.pop_front().map(|bytes| Item::decode(&bytes).unwrap()) {
                Some(Item::Piece { piece }) => {
                    arrived.extend(receiver.on_piece(now, SENDER, &piece, true))
                }
                Some(Item::Receipt {
                    number, received, ..
                }) => sender.on_receipt(now, (RECEIVER, number), received),
                _ => now = now.after(RESEND_PAUSE),
            }
            sender.wake(now);
            receiver.wake(now);
        }
        let expected = response().to_vec();
        assert!(!arrived.is_empty(), "seed {seed}");
        assert!(
            arrived.iter().all(|item| item.to_vec() == expected),
            "seed {seed}"
        );
    }
}

#[test]
fn unwanted_or_oversized_transfer_is_refused_and_an_unanswered_one_expires() {
    let (mut sender, mut receiver) = (sender(), Transfers::default());
    let Some((_, Item::Piece { mut piece })) = sender.output.pop() else {
        panic!("the sender has no piece");
    };
    for (total, is_wanted) in [(piece.total, false), (u64::MAX, true)] {
        piece.total = total;
        assert!(
            receiver
                .on_piece(Time::ZERO, SENDER, &piece, is_wanted)
                .is_none()
        );
        let receipt = receiver.output.pop();
        assert!(matches!(
            receipt,
            Some((_, Item::Receipt { received: None, .. }))
        ));
        assert!(receiver.is_idle());
    }
    sender.wake(Time::ZERO.after(IDLE_MAX));
    assert!(sender.is_idle());
}
