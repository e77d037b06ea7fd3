//! Reads key files, which hold the master keys of a data directory or the keys of backups.
//!
//! # Format
//! Text with one 256-bit key on each line, as 64 hexadecimal digits or in base64. The first key is
//! the current one. Blank lines, and text from a `#` to the end of its line, are ignored.
//!
//! Any other line makes the whole file invalid, so a damaged first line never promotes an old key.
//! Error messages never quote the file.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::{fmt, fs};

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE};
use ringwood_cli_core::privacy;
use ringwood_cli_core::text_input::TextReader;
use ringwood_lsm::EncryptionKey;
use ringwood_service::encryption::{KeyFile, Keys};
use zeroize::Zeroizing;

use super::paths;

/// The size of the largest key file, in bytes.
pub(crate) const LEN_MAX: usize = 64 << 10;
const HOW_TO_CREATE: &str = "a key is 64 hexadecimal digits or the base64 of 32 bytes, as written \
    by `ringwood encryption create-key` or `openssl rand -hex 32`";

/// Keys, each with the number of its line.
type NumberedKeys = Vec<(usize, EncryptionKey)>;

/// The path of a key file.
#[derive(Clone, Debug)]
pub(crate) struct KeyPath(PathBuf);

impl KeyPath {
    pub(crate) fn new(path: impl AsRef<Path>) -> Self {
        Self(paths::expand(path.as_ref()))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    /// Returns the text of the file and its keys. From then on, the process writes no core dump.
    pub(crate) fn load(&self) -> Result<(Zeroizing<String>, NumberedKeys), String> {
        privacy::forbid_core_dumps();
        let load = || {
            let text = read_text(&self.0)?;
            let keys = parse(&text)?;
            Ok((text, keys))
        };
        load().map_err(|why: String| format!("{self}: {why}"))
    }

    /// Returns whether the file can be read more than once, which a pipe cannot.
    pub(crate) fn is_rereadable(&self) -> bool {
        fs::metadata(&self.0).map_or(true, |found| found.is_file() || found.is_dir())
    }
}

impl KeyFile for KeyPath {
    fn read(&self) -> Result<Keys, String> {
        let keys = self.load()?.1.into_iter().map(|(_, key)| key);
        Ok(Keys::new(keys.collect()).expect("`parse` refuses a file without a key"))
    }

    fn read_durably(&self) -> Result<Keys, String> {
        let keys = self.read()?;
        // A read-only mount may refuse to sync, and has nothing to sync either.
        if let Ok(real) = self.0.canonicalize() {
            for path in real.ancestors().take(2) {
                let _ = File::open(path).and_then(|file| file.sync_all());
            }
        }
        Ok(keys)
    }
}

impl fmt::Display for KeyPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.display().fmt(f)
    }
}

fn read_text(path: &Path) -> Result<Zeroizing<String>, String> {
    let mut bytes = Zeroizing::new(Vec::with_capacity(LEN_MAX + 1));
    let file = File::open(path).map_err(|error| error.to_string())?;
    let read = file.take(LEN_MAX as u64 + 1).read_to_end(&mut bytes);
    if read.map_err(|error| error.to_string())? > LEN_MAX {
        return Err(format!("the file is larger than 64 KiB; {HOW_TO_CREATE}"));
    }
    let mut text = Zeroizing::new(String::with_capacity(2 * bytes.len()));
    let decoded = TextReader::new(&bytes[..]).and_then(|mut from| from.read_to_string(&mut text));
    // The decoder's message would quote a byte, which may be part of a binary key.
    decoded
        .map(|_| text)
        .map_err(|error: io::Error| match error.kind() {
            ErrorKind::InvalidData => format!("the file is not text; {HOW_TO_CREATE}"),
            _ => error.to_string(),
        })
}

fn parse(text: &str) -> Result<NumberedKeys, String> {
    // A lone carriage return ends a line too. Otherwise a comment would hide the keys after it.
    let lines = text.lines().flat_map(|line| line.split('\r'));
    let mut keys = Vec::new();
    for (number, line) in (1..).zip(lines) {
        let line = line.split('#').next().unwrap_or_default();
        // Joining two files can leave a byte order mark at the start of any line.
        let line = line.trim_matches(|one: char| one.is_whitespace() || one == '\u{feff}');
        if line.is_empty() {
            continue;
        }
        let key = decode(line).ok_or_else(|| {
            let len = line.chars().count();
            format!("line {number} has {len} characters and is not a key; {HOW_TO_CREATE}")
        })?;
        keys.push((number, key));
    }
    match keys.is_empty() {
        true => Err(format!("the file contains no key; {HOW_TO_CREATE}")),
        false => Ok(keys),
    }
}

/// Base64 must have its padding, so that a truncated hexadecimal key is not taken for base64.
fn decode(text: &str) -> Option<EncryptionKey> {
    let bytes = Zeroizing::new(match text.len() == 2 * EncryptionKey::LEN {
        true => decode_hex(text)?,
        false => (STANDARD.decode(text).or_else(|_| URL_SAFE.decode(text))).ok()?,
    });
    Some(EncryptionKey::from_bytes(bytes[..].try_into().ok()?))
}

fn decode_hex(text: &str) -> Option<Vec<u8>> {
    let digit = |byte: u8| char::from(byte).to_digit(16);
    let byte = |&[high, low]: &[u8; 2]| u8::try_from(digit(high)? * 16 + digit(low)?).ok();
    text.as_bytes().as_chunks().0.iter().map(byte).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEX: &str = "fbfffefdfcfbfaf9f8f7f6f5f4f3f2f1f0efeeedecebeae9e8e7e6e5e4e3e2e1";

    fn read(content: impl AsRef<[u8]>) -> Result<Keys, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, content).unwrap();
        KeyPath::new(&file).read_durably()
    }

    #[test]
    fn every_usual_spelling_gives_the_same_key() {
        let bytes = decode_hex(HEX).unwrap();
        assert_eq!(bytes[..3], [0xfb, 0xff, 0xfe]);
        let utf16 = format!("\u{feff}{HEX}\r\n");
        let utf16: Vec<u8> = utf16.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let texts = [
            HEX.to_owned(),
            HEX.to_uppercase() + "\n\n\n",
            format!("\u{feff}# comment\r  {HEX}\t# comment\r\n"),
            STANDARD.encode(&bytes) + "\n",
            URL_SAFE.encode(&bytes) + "\r\n",
        ];
        for content in texts.map(String::into_bytes).into_iter().chain([utf16]) {
            let keys = read(&content).unwrap();
            assert_eq!(keys.all().len(), 1, "{content:?}");
            assert_eq!(keys.current().expose()[..], bytes, "{content:?}");
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn process_that_has_read_a_key_is_not_dumpable() {
        use rustix::process::{DumpableBehavior, dumpable_behavior};
        read(HEX).unwrap();
        assert_eq!(dumpable_behavior(), Ok(DumpableBehavior::NotDumpable));
    }

    #[test]
    fn first_key_is_current() {
        let keys = read(format!("{}\n{HEX}\n", "01".repeat(32))).unwrap();
        assert_eq!((keys.current().expose(), keys.all().len()), (&[1; 32], 2));
    }

    #[test]
    fn truncated_key_never_gives_another_key() {
        for len in 1..HEX.len() {
            let why = read(format!("{}\n{HEX}\n", &HEX[..len])).unwrap_err();
            assert!(why.contains("line 1 has"), "{why}");
        }
    }

    #[test]
    fn invalid_file_is_refused_without_being_quoted() {
        for (content, expected) in [
            (Vec::new(), "contains no key"),
            (format!("# {HEX}").into(), "contains no key"),
            (format!("{HEX}{HEX}").into(), "128 characters"),
            (format!("{HEX}\n+{}", &HEX[1..]).into(), "line 2"),
            ("é".repeat(32).into(), "32 characters"),
            (decode_hex(HEX).unwrap(), "not text"),
            (vec![b'\n'; LEN_MAX + 1], "larger than"),
        ] {
            let why = read(content).unwrap_err();
            assert!(why.contains(expected) && !why.contains("fefdfc"), "{why}");
        }
    }
}
