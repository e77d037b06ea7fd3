//! Parses arbitrary bytes as the input of a Redis connection. The requests and the error must not
//! depend on how the bytes are divided into reads, and each request must survive a round trip.
#![no_main]

use bytes::{Bytes, BytesMut};
use ringwood_redis::resp::{Protocol, ProtocolError, Reply, RequestLimit, RequestParser};

const LEN_MAX: usize = 2048;

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let Some((&options, stream)) = input.split_first() else {
        return;
    };
    let limit = match options & 1 {
        0 => RequestLimit::Len(LEN_MAX),
        _ => RequestLimit::Unauthenticated,
    };
    let whole = parse(stream, usize::MAX, limit);
    assert_eq!(parse(stream, usize::from(options >> 1) + 1, limit), whole);
    for request in whole.0 {
        assert!(!request.is_empty());
        let encoded = Reply::from_iter(request.clone()).to_bytes(Protocol::Resp2);
        let parsed = parse(&encoded, usize::MAX, RequestLimit::Len(usize::MAX));
        assert_eq!(parsed, (vec![request], None));
    }
    if let Some(error) = whole.1 {
        let reply = Reply::Error(error.into()).to_bytes(Protocol::Resp2);
        assert!(!reply[..reply.len() - 2].iter().any(u8::is_ascii_control));
    }
});

fn parse(
    stream: &[u8],
    chunk_len: usize,
    limit: RequestLimit,
) -> (Vec<Vec<Bytes>>, Option<ProtocolError>) {
    let (mut parser, mut input) = (RequestParser::default(), BytesMut::new());
    let mut requests = Vec::new();
    for chunk in stream.chunks(chunk_len) {
        input.extend_from_slice(chunk);
        while let Some(parsed) = parser.parse(&mut input, limit).transpose() {
            match parsed {
                Ok(request) => requests.push(request),
                Err(error) => return (requests, Some(error)),
            }
        }
        if let RequestLimit::Len(len_max) = limit {
            // A length line may be incomplete at the limit.
            assert!(input.len() < len_max.saturating_add(32));
        }
    }
    (requests, None)
}
