//! Encryption of a file in parts that can be read independently. The position of a part is its
//! nonce, so a part opens only at the position for which it was sealed.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use super::aes_gcm::Cipher;
use super::{Key, KeyId, OpenError, TAG_LEN, fill_random};

/// The public name of a stream: the id of its [`Key`], followed by its salt. Store it with the
/// data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Label(pub [u8; Self::LEN]);

impl Label {
    /// The size of a label, in bytes.
    pub const LEN: usize = 24;

    /// Splits `bytes` into the label at their start and the rest. Returns `None` if they are too
    /// short.
    #[must_use]
    pub fn split(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (label, rest) = bytes.split_first_chunk()?;
        Some((Self(*label), rest))
    }

    /// Returns the id of the key that the stream needs.
    #[must_use]
    pub fn key_id(&self) -> KeyId {
        KeyId(std::array::from_fn(|at| self.0[at]))
    }
}

/// Encrypts the parts of a new stream.
///
/// INVARIANT cipher-1: a sealer cannot be created for an existing stream.
pub struct Sealer {
    cipher: Cipher,
    label: Label,
    /// The lowest position that may still be used.
    next: AtomicU64,
}

impl Sealer {
    /// Starts a stream with a random salt.
    ///
    /// # Panics
    /// If the operating system cannot provide random bytes.
    #[must_use]
    pub fn new(key: &Key, context: &[u8]) -> Self {
        let mut label = Label([0; Label::LEN]);
        let (id, salt) = label.0.split_at_mut(size_of::<KeyId>());
        id.copy_from_slice(&key.id.0);
        fill_random(salt);
        Self {
            cipher: key.secret.cipher(&label.0, context),
            label,
            next: AtomicU64::new(0),
        }
    }

    /// Returns the label that an [`Opener`] needs.
    #[must_use]
    pub fn label(&self) -> Label {
        self.label
    }

    /// Encrypts `data` in place and returns its tag. The tag also authenticates `associated`.
    ///
    /// # Panics
    /// If `position` is `u64::MAX` or is not greater than all earlier positions, or if `data` has
    /// 64 GiB or more.
    #[must_use]
    pub fn seal(&self, position: u64, associated: &[u8], data: &mut [u8]) -> [u8; TAG_LEN] {
        let after = position.checked_add(1).expect("a position below u64::MAX");
        let lowest = self.next.fetch_max(after, Ordering::Relaxed);
        assert!(position >= lowest, "cipher-1: a nonce may be used twice");
        self.cipher.seal(position, associated, data)
    }
}

/// Authenticates and decrypts the parts of a stream, in any order.
pub struct Opener {
    cipher: Cipher,
    label: Label,
}

impl Opener {
    /// Prepares to read the stream with this label.
    ///
    /// # Errors
    /// [`OpenError::WrongKey`] if the label names another key.
    pub fn new(key: &Key, label: Label, context: &[u8]) -> Result<Self, OpenError> {
        let needed = label.key_id();
        if needed != key.id {
            return Err(OpenError::WrongKey { needed });
        }
        let cipher = key.secret.cipher(&label.0, context);
        Ok(Self { cipher, label })
    }

    /// Returns the stream's label.
    #[must_use]
    pub fn label(&self) -> Label {
        self.label
    }

    /// Decrypts `sealed`, which is a ciphertext followed by its tag, in place. Returns the plain
    /// text, which is at the start of `sealed`.
    ///
    /// # Errors
    /// [`OpenError::Altered`]. The contents of `sealed` are then unspecified.
    pub fn open<'a>(
        &self,
        position: u64,
        associated: &[u8],
        sealed: &'a mut [u8],
    ) -> Result<&'a [u8], OpenError> {
        let plain = self.cipher.open(position, associated, sealed);
        plain.ok_or(OpenError::Altered)
    }
}

impl fmt::Debug for Sealer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Sealer({})", self.label.key_id())
    }
}

impl fmt::Debug for Opener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Opener({})", self.label.key_id())
    }
}
