//! Tests of sealing, key wrapping and the nonce guard.

use super::*;

/// The expected bytes come from the Python package `cryptography`.
#[test]
fn the_format_matches_an_independent_implementation() {
    let key = Key::from_bytes(&std::array::from_fn(|at| u8::try_from(at).unwrap()));
    assert_eq!(key.id().to_string(), "dbfeb32cc4a53d41");
    let hex = "dbfeb32cc4a53d4107070707070707070707070707070707\
               162b3c2b9ae0f364734d3879d15907053706ba4fa1";
    let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    let sealed: Vec<u8> = (0..hex.len()).step_by(2).map(byte).collect();
    assert_eq!(key.open(b"context", &sealed).unwrap(), b"plain");
}

#[test]
fn every_changed_or_missing_byte_is_rejected() {
    let key = Key::generate();
    let sealed = key.seal(b"context", b"some plain text");
    assert_eq!(sealed.len(), 15 + SEAL_OVERHEAD);
    for at in 0..sealed.len() {
        let mut changed = sealed.clone();
        changed[at] ^= 1;
        assert!(key.open(b"context", &changed).is_err(), "byte {at}");
        assert!(key.open(b"context", &sealed[..at]).is_err(), "cut at {at}");
    }
}

#[test]
fn a_wrong_key_is_told_from_a_wrong_context() {
    let key = Key::generate();
    let sealed = key.seal(b"context", b"");
    let wrong_key = OpenError::WrongKey { needed: key.id() };
    assert_eq!(Key::generate().open(b"context", &sealed), Err(wrong_key));
    assert_eq!(key.open(b"other", &sealed), Err(OpenError::Altered));
    assert_eq!(key.open(b"context", &sealed), Ok(Vec::new()));
}

#[test]
fn a_wrapped_key_is_restored_and_never_shown() {
    let master = Key::generate();
    let data = master.generate_data_key();
    let restored = master.unwrap_key(b"c", &master.wrap(b"c", &data)).unwrap();
    assert_eq!(restored.expose(), data.expose());
    assert_ne!(restored, master);
    assert_eq!(format!("{data:?}"), format!("Key({})", data.id()));
    let not_a_key = master.seal(b"c", b"short");
    assert_eq!(master.unwrap_key(b"c", &not_a_key), Err(OpenError::Altered));
}

#[test]
fn a_part_opens_only_at_its_position_with_its_associated_data() {
    let key = Key::generate();
    let sealer = Sealer::new(&key, b"file");
    let mut data = *b"part";
    let tag = sealer.seal(5, b"header", &mut data);
    let opener = Opener::new(&key, sealer.label(), b"file").unwrap();
    let open = |position, associated: &[u8]| {
        let mut sealed = [&data[..], &tag].concat();
        (opener.open(position, associated, &mut sealed)).map(<[u8]>::to_vec)
    };
    assert_eq!(open(5, b"header").unwrap(), b"part");
    assert_eq!(open(6, b"header"), Err(OpenError::Altered));
    assert_eq!(open(5, b"other"), Err(OpenError::Altered));
}

#[test]
fn cipher_1_two_streams_with_one_context_have_different_key_streams() {
    let key = Key::generate();
    let [first, second] = [(); 2].map(|()| key.seal(b"same", &[0; 32]));
    assert_ne!(first[Label::LEN..][..32], second[Label::LEN..][..32]);
}

#[test]
#[should_panic(expected = "cipher-1")]
fn cipher_1_a_position_cannot_be_sealed_twice() {
    let sealer = Sealer::new(&Key::generate(), b"file");
    let _ = sealer.seal(3, &[], &mut [1]);
    let _ = sealer.seal(3, &[], &mut [2]);
}
