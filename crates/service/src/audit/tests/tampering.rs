//! Verification of logs that were edited.

use std::fs;

use super::{Folder, verify_file};
use crate::audit::verify::{Fault, Location, VerifyError, verify};

/// Returns a log of six lines, with the keys `a` to `d` on the lines 2 to 5.
fn sample() -> (Folder, Vec<String>) {
    let folder = Folder::new();
    folder.run(&["a", "b", "c", "d"]);
    let lines = folder.text().lines().map(str::to_owned).collect();
    (folder, lines)
}

fn fault_of(folder: &Folder, text: impl AsRef<[u8]>) -> (u64, Fault) {
    fs::write(&folder.config.path, text).unwrap();
    match folder.verify() {
        Err(VerifyError::Broken(location, fault)) => (location.line, fault),
        other => panic!("{other:?}"),
    }
}

#[test]
fn change_of_any_byte_is_reported_at_its_line() {
    let (folder, _) = sample();
    let original = folder.text().into_bytes();
    let ends = original
        .iter()
        .enumerate()
        .filter(|(_, byte)| **byte == b'\n');
    let ends: Vec<_> = ends.map(|(at, _)| at).collect();
    for at in 0..=ends[1] {
        let mut text = original.clone();
        text[at] ^= 1;
        let (line, fault) = fault_of(&folder, text);
        assert_eq!(line, if at <= ends[0] { 1 } else { 2 }, "byte {at}");
        assert!(matches!(fault, Fault::Changed | Fault::Malformed), "{at}");
    }
}

#[test]
fn removed_moved_and_repeated_lines_are_named() {
    let (folder, lines) = sample();
    let path = folder.config.path.clone();
    let (found, expected) = (2, 4);
    let cases: [(&[usize], _, _); 5] = [
        (&[1, 2, 5, 6], 3, Fault::Removed(2)),
        (
            &[1, 2, 4, 5, 3, 6],
            3,
            Fault::Reordered(Location { path, line: 5 }),
        ),
        (
            &[1, 2, 3, 2, 4, 5, 6],
            4,
            Fault::Repeated { found, expected },
        ),
        (&[3, 4, 5, 6], 1, Fault::BeginningRemoved),
        (&[1, 2, 3, 4], 4, Fault::EndRemoved(2)),
    ];
    for (order, line, fault) in cases {
        let edited: String = order.iter().map(|n| lines[n - 1].clone() + "\n").collect();
        assert_eq!(fault_of(&folder, edited), (line, fault));
    }
    let joined = lines.join("\n") + "\n" + &sample().0.text();
    assert_eq!(fault_of(&folder, joined), (7, Fault::NewChain));
    let endless = lines[0].clone() + "\n" + &lines[1].repeat(10_000);
    assert_eq!(fault_of(&folder, endless).0, 2);
}

#[test]
fn only_a_stored_hash_reveals_a_recomputed_chain() {
    let (folder, _) = sample();
    let (paths, stored) = ([folder.config.path.clone()], folder.verify().unwrap().last);
    folder.run(&["later"]);
    verify(&paths, Some(stored.hash)).unwrap();

    let forged = Folder::new();
    forged.run(&["a", "b", "x", "d"]);
    forged.verify().unwrap();
    let result = verify(std::slice::from_ref(&forged.config.path), Some(stored.hash));
    assert!(matches!(result, Err(VerifyError::HashNotFound(_))));
}

#[test]
fn copy_from_windows_verifies_and_other_files_get_a_clear_error() {
    let (folder, lines) = sample();
    let text = format!("\u{feff}{}\r\n\r\n", lines.join("\r\n"));
    let utf16: Vec<_> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let verify_bytes = |bytes: &[u8]| {
        fs::write(folder.path("copy"), bytes).unwrap();
        verify_file(&folder.path("copy"))
    };
    for bytes in [text.as_bytes(), &utf16] {
        assert_eq!(verify_bytes(bytes).unwrap().last.seq, 6);
    }
    assert!(matches!(verify_bytes(b""), Err(VerifyError::Empty)));
    let gzip = verify_bytes(b"\x1f\x8b\x08\0");
    assert!(matches!(gzip, Err(VerifyError::Compressed(_))));
}
