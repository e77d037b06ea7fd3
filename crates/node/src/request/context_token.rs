//! What clients have read of a key where concurrent writes all stay, as they are given it and bring it back. A write
//! removes what its context names, also what is written later under such a name: so a context is signed.
//!
//! # Format
//! The context as ringwood_types::context writes it, a dot, and base64url without padding of a tag: HMAC-SHA-256 under
//! the cluster's secret, cut in half, over that text and the routed part of the key.
//!
//! # Invariants
//! - `history-1` (25): a context is only accepted for the key that it was given out for, or one that is routed by the
//!   same part.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ringwood_types::{Context, ContextError, ContextToken, PartitionId, Past, context};

use crate::cursor::{Secret, equal, tag};
use crate::namespace::Namespace;

/// Gives out what someone knows who has read `past` of `key`.
pub(crate) fn give_out(
    secret: &Secret,
    namespace: &Namespace,
    partition: PartitionId,
    key: &[u8],
    past: Past,
) -> ContextToken {
    let mut text = context::encode(namespace.id(), partition, &Context::Past(past));
    let tag = tag(secret, &signed(namespace, key, &text));
    text.push('.');
    URL_SAFE_NO_PAD.encode_string(tag, &mut text);
    text.into()
}

/// Reads what a client has brought for `key`.
pub(crate) fn take_back(
    secret: &Secret,
    namespace: &Namespace,
    partition: PartitionId,
    key: &[u8],
    token: &str,
) -> Result<Past, ContextError> {
    let (text, given) = token.rsplit_once('.').ok_or(ContextError::Malformed)?;
    let context = context::decode(text, namespace.id(), partition)?;
    let given = URL_SAFE_NO_PAD.decode(given).ok();
    let given = given.and_then(|given| given.try_into().ok());
    let given = given.ok_or(ContextError::Malformed)?;
    match context {
        Context::Past(past) if equal(&tag(secret, &signed(namespace, key, text)), &given) => {
            Ok(past)
        }
        _ => Err(ContextError::Foreign),
    }
}

fn signed(namespace: &Namespace, key: &[u8], text: &str) -> Vec<u8> {
    let group = namespace.policy().routing.group(key);
    [text.as_bytes(), b".", group].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::namespace::Policy;
    use ringwood_types::{Dot, Incarnation, NamespaceId, Routing};

    const SECRET: Secret = Secret([7; 32]);
    const PARTITION: PartitionId = PartitionId::new(3);

    fn past(counter: u64) -> Past {
        let mut past = Past::new();
        past.add_all_to(Dot {
            incarnation: Incarnation::new(1),
            counter,
        });
        past
    }

    #[test]
    fn history_1_contexts_are_for_the_keys_that_they_were_given_out_for() {
        let namespace = Namespace::new(NamespaceId::new(7), "carts".into(), Policy::default());
        let token = give_out(&SECRET, &namespace, PARTITION, b"a", past(4));
        let take = |secret: &Secret, key: &[u8], token: &str| {
            take_back(secret, &namespace, PARTITION, key, token)
        };
        assert_eq!(take(&SECRET, b"a", token.as_str()), Ok(past(4)));
        assert!(take(&SECRET, b"b", token.as_str()).is_err());
        assert!(take(&Secret([8; 32]), b"a", token.as_str()).is_err());
        for cut in 0..token.as_str().len() {
            assert!(take(&SECRET, b"a", &token.as_str()[..cut]).is_err());
        }
        // Made up by someone who knows the format, and not the secret.
        let forged = Context::Past(past(u64::MAX));
        let forged = context::encode(namespace.id(), PARTITION, &forged);
        let (_, tag) = token.as_str().rsplit_once('.').unwrap();
        assert!(take(&SECRET, b"a", &forged).is_err());
        assert!(take(&SECRET, b"a", &format!("{forged}.{tag}")).is_err());
    }

    #[test]
    fn keys_that_are_routed_together_share_contexts() {
        let policy = Policy {
            routing: Routing::Before(0),
            ..Policy::default()
        };
        let sets = Namespace::new(NamespaceId::new(7), "sets".into(), policy);
        let token = give_out(&SECRET, &sets, PARTITION, b"set", past(4));
        let take = |key: &[u8]| take_back(&SECRET, &sets, PARTITION, key, token.as_str());
        assert_eq!(take(b"set\0element"), Ok(past(4)));
        assert!(take(b"other\0element").is_err());
    }
}
