//! Authenticated encryption of stored data, with AES-256-GCM.
//!
//! A [`Key`] never encrypts data directly. Each byte string or file is a *stream* with its own
//! cipher key, which is derived with HKDF-SHA-256 from the `Key`, a random salt and a *context*.
//! The context says what the data is, such as the name of a file. It is not stored, and the data
//! opens only with the same context.
//!
//! - [`Key::seal`] and [`Key::open`] encrypt and decrypt one byte string.
//! - [`Sealer`] and [`Opener`] do so for the numbered parts of a file.
//!
//! ```
//! # #[cfg(feature = "encryption")] {
//! use ringwood_env::encryption::{Key, OpenError};
//!
//! let key = Key::generate();
//! let sealed = key.seal(b"notes", b"a secret");
//! assert_eq!(key.open(b"notes", &sealed).unwrap(), b"a secret");
//! assert_eq!(key.open(b"other notes", &sealed), Err(OpenError::Altered));
//! # }
//! ```
//!
//! A key can be created only with the Cargo feature `encryption`. The types exist without it, so
//! that code which handles an optional key needs no conditional compilation.
//!
//! # Format
//! ```text
//! sealed   label | ciphertext | tag 16
//! label    key id 8 | salt 16
//! ```
//!
//! # Invariants
//! - `cipher-1`: no pair of cipher key and nonce is used twice. Every [`Sealer`] has a new salt from
//!   the operating system, and its nonces are positions that must increase.

#[cfg_attr(not(feature = "encryption"), path = "encryption/disabled.rs")]
mod aes_gcm;
mod stream;
#[cfg(test)]
#[cfg(feature = "encryption")]
mod tests;

use std::fmt;
use std::sync::Arc;

use aes_gcm::Secret;
pub use stream::{Label, Opener, Sealer};

/// The size of an authentication tag, in bytes.
pub const TAG_LEN: usize = 16;
/// The number of bytes that [`Key::seal`] adds.
pub const SEAL_OVERHEAD: usize = Label::LEN + TAG_LEN;

/// A secret key of 256 bits. Clones are cheap, and `Debug` prints only the [id](Key::id).
#[derive(Clone)]
pub struct Key {
    secret: Arc<Secret>,
    id: KeyId,
}

/// The public fingerprint of a [`Key`]. It reveals nothing about a random key, and is displayed as
/// 16 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyId(pub [u8; 8]);

/// The reason why sealed data cannot be opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenError {
    /// The data names another key.
    WrongKey {
        /// The id that the data names. It is not authenticated, so it may itself be corrupt.
        needed: KeyId,
    },
    /// The data was changed or truncated, or was sealed with another context or position.
    Altered,
}

#[cfg(feature = "encryption")]
impl Key {
    /// Creates a random key.
    ///
    /// # Panics
    /// If the operating system cannot provide random bytes.
    #[must_use]
    pub fn generate() -> Self {
        Self::new(Secret::new(fill_random))
    }

    /// Creates the key with these bytes. They must be random; a password is not a key.
    #[must_use]
    pub fn from_bytes(bytes: &[u8; Self::LEN]) -> Self {
        Self::new(Secret::new(|secret| secret.copy_from_slice(bytes)))
    }
}

impl Key {
    /// The size of a key, in bytes.
    pub const LEN: usize = 32;

    fn new(secret: Secret) -> Self {
        Self {
            id: KeyId(secret.fingerprint()),
            secret: Arc::new(secret),
        }
    }

    /// Returns the key's public fingerprint.
    #[must_use]
    pub fn id(&self) -> KeyId {
        self.id
    }

    /// Returns the secret bytes, so that they can be saved.
    #[must_use]
    pub fn expose(&self) -> &[u8; Self::LEN] {
        self.secret.bytes()
    }

    /// Encrypts `plain`. The result is [`SEAL_OVERHEAD`] bytes longer, and differs on every call.
    ///
    /// # Panics
    /// If the operating system cannot provide random bytes.
    #[must_use]
    pub fn seal(&self, context: &[u8], plain: &[u8]) -> Vec<u8> {
        let sealer = Sealer::new(self, context);
        let mut sealed = Vec::with_capacity(plain.len() + SEAL_OVERHEAD);
        sealed.extend_from_slice(&sealer.label().0);
        sealed.extend_from_slice(plain);
        let tag = sealer.seal(0, &[], &mut sealed[Label::LEN..]);
        sealed.extend_from_slice(&tag);
        sealed
    }

    /// Authenticates and decrypts the result of [`Key::seal`].
    ///
    /// # Errors
    /// See [`OpenError`].
    pub fn open(&self, context: &[u8], sealed: &[u8]) -> Result<Vec<u8>, OpenError> {
        let (label, rest) = Label::split(sealed).ok_or(OpenError::Altered)?;
        let opener = Opener::new(self, label, context)?;
        let mut plain = rest.to_vec();
        let len = opener.open(0, &[], &mut plain)?.len();
        plain.truncate(len);
        Ok(plain)
    }

    /// Creates a random key, which is meant to be stored [wrapped](Key::wrap) by this one.
    ///
    /// # Panics
    /// If the operating system cannot provide random bytes.
    #[must_use]
    pub fn generate_data_key(&self) -> Self {
        Self::new(self.secret.another(fill_random))
    }

    /// Encrypts another key. The result has [`Key::LEN`] plus [`SEAL_OVERHEAD`] bytes.
    ///
    /// # Panics
    /// If the operating system cannot provide random bytes.
    #[must_use]
    pub fn wrap(&self, context: &[u8], key: &Self) -> Vec<u8> {
        self.seal(context, key.expose())
    }

    /// Decrypts the result of [`Key::wrap`].
    ///
    /// # Errors
    /// See [`OpenError`].
    pub fn unwrap_key(&self, context: &[u8], wrapped: &[u8]) -> Result<Self, OpenError> {
        let mut bytes = self.open(context, wrapped)?;
        if bytes.len() != Self::LEN {
            return Err(OpenError::Altered);
        }
        // Swapping leaves no copy of the key in the temporary buffer.
        let take = |secret: &mut [u8]| secret.swap_with_slice(&mut bytes);
        Ok(Self::new(self.secret.another(take)))
    }
}

/// Salts and keys never come from an injected [`Random`](crate::Random). A seeded one would repeat
/// them, which breaks `cipher-1`.
fn fill_random(bytes: &mut [u8]) {
    if let Err(error) = crate::platform::fill_random(bytes) {
        panic!("cannot get random bytes from the operating system: {error}");
    }
}

/// Compares the ids, which takes a time that does not depend on the secrets.
impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id
    }
}

impl Eq for Key {}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({})", self.id)
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", u64::from_be_bytes(self.0))
    }
}

impl fmt::Debug for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for OpenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::WrongKey { needed } => write!(f, "the data is encrypted with key {needed}"),
            Self::Altered => f.write_str("the encrypted data was altered"),
        }
    }
}

impl std::error::Error for OpenError {}
