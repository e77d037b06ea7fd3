//! [`Output`]: the encoded replies that a connection has not sent yet.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes, BytesMut};

use super::reply::{Protocol, Reply};

/// Encoded replies of at least this size are queued without a copy.
const SHARE_LEN_MIN: usize = 512;
/// A tail of this size is freed once it is sent, instead of staying with the connection.
const TAIL_LEN_MAX: usize = 4 << 10;
/// The size up to which the values of a pipeline share an allocation.
const SHARED_BUFFER_LEN: usize = 32 << 10;
/// An upper bound on the size of an encoded string without its content.
const BULK_OVERHEAD: usize = 16;

/// A queue of encoded replies. It is a [`Buf`], so one vectored write can send all of them.
#[derive(Debug, Default)]
pub struct Output {
    /// The older bytes. No chunk is empty.
    chunks: VecDeque<Bytes>,
    chunks_len: usize,
    /// The newest bytes, to which small replies are appended.
    tail: BytesMut,
    /// Whether the memory of the tail must be freed once it is sent.
    is_tail_large: bool,
    /// Whether replies are dropped, as `CLIENT REPLY` can ask.
    pub is_muted: bool,
}

impl Output {
    /// Appends a reply.
    pub fn push(&mut self, reply: Reply, protocol: Protocol) {
        match reply {
            _ if self.is_muted => return,
            Reply::Encoded(bytes) if bytes.len() >= SHARE_LEN_MIN => {
                self.seal_tail();
                self.push_chunk(bytes);
            }
            Reply::Encoded(bytes) => self.tail.extend_from_slice(&bytes),
            reply => reply.encode(protocol, &mut self.tail),
        }
        if self.tail.len() >= TAIL_LEN_MAX && !self.is_tail_large {
            let tail = std::mem::take(&mut self.tail);
            self.push_chunk(tail.freeze());
        }
    }

    /// Appends a binary string. About `count` similar ones are expected, including this one.
    pub fn push_bulk(&mut self, value: &[u8], count: usize) {
        if self.is_muted {
            return;
        }
        let len = value.len() + BULK_OVERHEAD;
        if self.tail.capacity() - self.tail.len() < len {
            self.seal_tail();
            let capacity = len.saturating_mul(count).min(SHARED_BUFFER_LEN).max(len);
            self.tail = BytesMut::with_capacity(capacity);
            self.is_tail_large = capacity > TAIL_LEN_MAX;
        }
        Reply::encode_bulk(value, &mut self.tail);
    }

    /// Appends encoded frames, even if replies are muted.
    pub fn push_frames(&mut self, frames: Bytes) {
        let was_muted = std::mem::take(&mut self.is_muted);
        self.push(Reply::Encoded(frames), Protocol::Resp3);
        self.is_muted = was_muted;
    }

    /// Appends the bytes of `other`, and takes over whether replies are muted.
    pub fn append(&mut self, mut other: Self) {
        other.seal_tail();
        for chunk in other.chunks {
            self.push_frames(chunk);
        }
        self.is_muted = other.is_muted;
    }

    fn seal_tail(&mut self) {
        if !self.tail.is_empty() {
            let tail = self.tail.split();
            self.push_chunk(tail.freeze());
        }
    }

    fn push_chunk(&mut self, chunk: Bytes) {
        self.chunks_len += chunk.len();
        self.chunks.push_back(chunk);
    }
}

impl Buf for Output {
    fn remaining(&self) -> usize {
        self.chunks_len + self.tail.len()
    }

    fn chunk(&self) -> &[u8] {
        self.chunks.front().map_or(&self.tail[..], |chunk| chunk)
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let chunks = self.chunks.iter().map(|chunk| &chunk[..]);
        let chunks = chunks.chain((!self.tail.is_empty()).then_some(&self.tail[..]));
        let mut count = 0;
        for (slice, chunk) in slices.iter_mut().zip(chunks) {
            *slice = IoSlice::new(chunk);
            count += 1;
        }
        count
    }

    fn advance(&mut self, mut len: usize) {
        while let Some(chunk) = self.chunks.front_mut() {
            let taken = len.min(chunk.len());
            chunk.advance(taken);
            self.chunks_len -= taken;
            len -= taken;
            if !chunk.is_empty() {
                return;
            }
            self.chunks.pop_front();
        }
        match len == self.tail.len() {
            true if self.is_tail_large => (self.tail, self.is_tail_large) = Default::default(),
            // Unlike `advance`, this keeps the whole capacity.
            true => self.tail.clear(),
            false => self.tail.advance(len),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_keep_their_order_and_leave_no_large_buffer() {
        let (mut output, mut expected) = (Output::default(), Vec::new());
        for len in [0, 1000, 1000, 5000, 40_000, 1000] {
            output.push_bulk(&vec![b'x'; len], 8);
            output.push(Reply::Null, Protocol::Resp2);
            Reply::encode_bulk(&vec![b'x'; len], &mut expected);
            Reply::Null.encode(Protocol::Resp2, &mut expected);
        }
        assert_eq!(output.copy_to_bytes(output.remaining()), expected);
        assert_eq!(output.tail.capacity(), 0);
    }

    #[test]
    fn partial_writes_yield_the_replies_in_order() {
        let large = Reply::bulk(vec![b'x'; TAIL_LEN_MAX]);
        let shared = Reply::Encoded(large.to_bytes(Protocol::Resp2));
        let replies = [Reply::OK, shared, 1.into(), large, Reply::Null];
        let expected = replies.clone().map(|one| one.to_bytes(Protocol::Resp2));
        for write_len in [1, 7, 5000, usize::MAX] {
            let (mut output, mut sent) = (Output::default(), Vec::new());
            for reply in replies.clone() {
                output.push(reply, Protocol::Resp2);
            }
            while output.has_remaining() {
                let mut slices = [IoSlice::new(&[]); 3];
                let count = output.chunks_vectored(&mut slices);
                let offered = slices[..count].iter().flat_map(|slice| slice.iter());
                let before = sent.len();
                sent.extend(offered.take(write_len).copied());
                output.advance(sent.len() - before);
            }
            assert_eq!(sent, expected.concat());
        }
    }
}
