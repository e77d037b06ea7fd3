//! Binary encoding of SWIM messages.
//!
//! # Format
//! ```text
//! Message   Liveness | body u8 | number varint (1 Ping, 2 Ack, 4 Nack)
//!                              | number varint, target u64 (3 PingFor)
//!                              | nothing (5 Gossip)
//!                              | digest u64, answer flag (6 Compare)
//!           | Update … to the end
//! Update    node u64 | Liveness | 0 alive
//!                               | 1 silent: milliseconds varint, reporter u64
//! Liveness  generation varint | refutation varint
//! ```

use alloc::vec::Vec;
use core::time::Duration;

use ringwood_types::NodeId;
use ringwood_wire::{Encoded, Reader, Writer, encoded_fields, encoded_variants};

use super::liveness::Liveness;
use super::message::{Body, Claim, GossipUpdate, Message};

/// Maximum encoded size of a message, in bytes. With its frame it fits in one packet.
pub const MESSAGE_LEN_MAX: usize = 1300;

/// Exclusive upper bound of a reported silence (about 34 years), so that sums cannot overflow.
const SILENCE_MS_END: u64 = 1 << 40;

encoded_fields!(Liveness {
    generation,
    refutation
});

encoded_variants!(Body {
    1 => Ping { number },
    2 => Ack { number },
    3 => PingFor { number, target },
    4 => Nack { number },
    5 => Gossip {},
    6 => Compare { digest as u64, is_answer },
});

impl Encoded for GossipUpdate {
    fn write(&self, to: &mut Writer) {
        self.node.write(to);
        self.liveness.write(to);
        match self.claim {
            Claim::Alive => to.u8(0),
            Claim::Silent {
                silent_for,
                reporter,
            } => {
                to.u8(1);
                let millis = u64::try_from(silent_for.as_millis()).unwrap_or(u64::MAX);
                to.varint(millis.min(SILENCE_MS_END - 1));
                reporter.write(to);
            }
        }
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        Some(Self {
            node: NodeId::read(from)?,
            liveness: Liveness::read(from)?,
            claim: match from.u8()? {
                0 => Claim::Alive,
                1 => Claim::Silent {
                    silent_for: from
                        .varint()
                        .filter(|millis| *millis < SILENCE_MS_END)
                        .map(Duration::from_millis)?,
                    reporter: NodeId::read(from)?,
                },
                _ => return None,
            },
        })
    }
}

impl Encoded for Message {
    fn write(&self, to: &mut Writer) {
        self.liveness.write(to);
        self.body.write(to);
        self.updates.iter().for_each(|update| update.write(to));
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        if from.0.len() > MESSAGE_LEN_MAX {
            return None;
        }
        let liveness = Liveness::read(from)?;
        let body = Body::read(from)?;
        let mut rumors = Vec::new();
        while !from.is_empty() {
            rumors.push(GossipUpdate::read(from)?);
        }
        Some(Self {
            liveness,
            body,
            updates: rumors,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn lives() -> impl Strategy<Value = Liveness> {
        any::<(u64, u64)>().prop_map(|(generation, refutation)| Liveness {
            generation,
            refutation,
        })
    }

    fn rumors() -> impl Strategy<Value = GossipUpdate> {
        let claim = prop_oneof![
            Just(Claim::Alive),
            (0..SILENCE_MS_END, any::<u64>()).prop_map(|(millis, reporter)| Claim::Silent {
                silent_for: Duration::from_millis(millis),
                reporter: NodeId::new(reporter),
            }),
        ];
        (any::<u64>(), lives(), claim).prop_map(|(node, liveness, claim)| GossipUpdate {
            node: NodeId::new(node),
            liveness,
            claim,
        })
    }

    fn messages() -> impl Strategy<Value = Message> {
        let body = (1..7u8, any::<u64>(), any::<u64>(), any::<bool>());
        let body = body.prop_map(|(tag, number, other, is_answer)| match tag {
            1 => Body::Ping { number },
            2 => Body::Ack { number },
            3 => Body::PingFor {
                number,
                target: NodeId::new(other),
            },
            4 => Body::Nack { number },
            5 => Body::Gossip,
            _ => Body::Compare {
                digest: number,
                is_answer,
            },
        });
        (lives(), body, prop::collection::vec(rumors(), 0..10)).prop_map(
            |(liveness, body, rumors)| Message {
                liveness,
                body,
                updates: rumors,
            },
        )
    }

    proptest! {
        #[test]
        fn encoding_round_trips(message in messages()) {
            let bytes = message.to_vec();
            prop_assert_eq!(Message::decode(&bytes), Ok(message.clone()));
            let mut len = 0;
            for cut in 0..bytes.len() {
                // A message truncated between two updates is valid and has fewer updates.
                if let Ok(shorter) = Message::decode(&bytes[..cut]) {
                    len += 1;
                    prop_assert_eq!(&shorter.updates, &message.updates[..shorter.updates.len()]);
                }
            }
            prop_assert_eq!(len, message.updates.len());
        }

        #[test]
        fn arbitrary_bytes_round_trip_or_are_rejected(body in 0..8u8, bytes: Vec<u8>) {
            let bytes = [&[1, 0, body], &bytes[..]].concat();
            if let Ok(message) = Message::decode(&bytes) {
                prop_assert_eq!(message.to_vec(), bytes);
            }
        }
    }

    #[test]
    fn message_above_the_size_limit_is_rejected() {
        let liveness = Liveness::of_start(1);
        let update = GossipUpdate {
            node: NodeId::new(1),
            liveness,
            claim: Claim::Alive,
        };
        let with = |count| Message {
            liveness,
            body: Body::Gossip,
            updates: Vec::from_iter([update].repeat(count)),
        };
        let (one, none) = (with(1).to_vec().len(), with(0).to_vec().len());
        let most = (MESSAGE_LEN_MAX - none) / (one - none);
        assert!(Message::decode(&with(most).to_vec()).is_ok());
        assert!(Message::decode(&with(most + 1).to_vec()).is_err());
    }

    #[test]
    fn encoding_matches_the_golden_bytes() {
        let node = NodeId::new;
        let liveness = |generation, refutation| Liveness {
            generation,
            refutation,
        };
        let silent = Claim::Silent {
            silent_for: Duration::from_millis(5000),
            reporter: node(4),
        };
        let message = Message {
            liveness: liveness(300, 1),
            body: Body::PingFor {
                number: 7,
                target: node(2),
            },
            updates: Vec::from([
                GossipUpdate {
                    node: node(3),
                    liveness: liveness(1, 0),
                    claim: Claim::Alive,
                },
                GossipUpdate {
                    node: node(2),
                    liveness: liveness(2, 1),
                    claim: silent,
                },
            ]),
        };
        let hex: alloc::string::String = message
            .to_vec()
            .iter()
            .map(|byte| alloc::format!("{byte:02x}"))
            .collect();
        assert_eq!(
            hex,
            "ac0201030702000000000000000300000000000000010000020000000000000002010188270400000000000000"
        );
    }
}
