//! Replaces the cryptographic primitives in a build without the feature `encryption`. These types
//! have no values, so none of their methods can be called.

use std::convert::Infallible;

use super::{Key, TAG_LEN};

pub(super) struct Secret(Infallible);

impl Secret {
    pub(super) fn another(&self, _fill: impl FnOnce(&mut [u8])) -> Self {
        match self.0 {}
    }

    pub(super) fn bytes(&self) -> &[u8; Key::LEN] {
        match self.0 {}
    }

    pub(super) fn fingerprint(&self) -> [u8; 8] {
        match self.0 {}
    }

    pub(super) fn cipher(&self, _label: &[u8], _context: &[u8]) -> Cipher {
        match self.0 {}
    }
}

pub(super) struct Cipher(Infallible);

impl Cipher {
    pub(super) fn seal(&self, _: u64, _: &[u8], _: &mut [u8]) -> [u8; TAG_LEN] {
        match self.0 {}
    }

    pub(super) fn open<'a>(&self, _: u64, _: &[u8], _: &'a mut [u8]) -> Option<&'a [u8]> {
        match self.0 {}
    }
}
