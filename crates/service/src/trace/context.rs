//! The place of a request in a distributed trace, from the W3C header `traceparent`, and its sampling.

use ringwood_env::{Random, SystemRandom};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TraceContext {
    pub(super) trace_id: u128,
    /// The caller's span. `None` if the trace starts on this node.
    pub(super) parent: Option<u64>,
    pub(super) is_sampled: bool,
}

impl TraceContext {
    /// Starts a sampled trace.
    pub(super) fn root() -> Self {
        Self {
            trace_id: u128::from(new_id()) << 64 | u128::from(new_id()),
            parent: None,
            is_sampled: true,
        }
    }

    /// Parses `VERSION-TRACE-PARENT-FLAGS`. A version after 0 may have further fields.
    pub(super) fn parse(header: &[u8]) -> Option<Self> {
        let mut fields = str::from_utf8(header).ok()?.split('-');
        let mut hex = |len| {
            let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
            let field = fields
                .next()
                .filter(|one| one.len() == len && one.bytes().all(is_digit));
            u128::from_str_radix(field?, 16).ok()
        };
        let (version, trace_id, parent, flags) = (hex(2)?, hex(32)?, hex(16)?, hex(2)?);
        let is_known = version != 0xff && (version > 0 || fields.next().is_none());
        (is_known && trace_id != 0 && parent != 0).then(|| Self {
            trace_id,
            parent: parent.try_into().ok(),
            is_sampled: flags & 1 == 1,
        })
    }
}

/// Chooses the requests whose spans are exported.
#[derive(Clone, Copy, Debug)]
pub struct Sampler {
    /// The fraction of the traces to export, from 0 to 1.
    pub ratio: f64,
    /// Whether the decision of the client, if it has made one, replaces the ratio.
    pub follows_parent: bool,
}

impl Sampler {
    pub(super) fn one_in(count: u32) -> Self {
        Self {
            ratio: if count == 0 {
                0.0
            } else {
                f64::from(count).recip()
            },
            follows_parent: true,
        }
    }

    /// Returns whether the evenly distributed number `draw` falls within the ratio.
    pub(super) fn selects(self, draw: u32) -> bool {
        f64::from(draw) < self.ratio * (f64::from(u32::MAX) + 1.0)
    }

    /// Decides on a request with a parent. All nodes make the same decision for one trace.
    pub(super) fn decide(self, mut context: TraceContext) -> TraceContext {
        if !self.follows_parent {
            let high_bits_of_low_half = (context.trace_id << 64) >> 96;
            context.is_sampled =
                u32::try_from(high_bits_of_low_half).is_ok_and(|draw| self.selects(draw));
        }
        context
    }
}

/// Returns a random span id. The id 0 is invalid.
pub(super) fn new_id() -> u64 {
    SystemRandom.next_u64().max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_well_formed_traceparent_is_accepted() {
        let parse = |text: &str| {
            let text = text
                .replace('T', &format!("{:032x}", 0xab))
                .replace('P', "00000000000000cd");
            TraceContext::parse(text.as_bytes())
                .map(|one| (one.trace_id, one.parent, one.is_sampled))
        };
        assert_eq!(parse("00-T-P-01"), Some((0xab, Some(0xcd), true)));
        assert_eq!(parse("01-T-P-02-later"), Some((0xab, Some(0xcd), false)));
        let zeros = [format!("00-{:032}-P-01", 0), format!("00-T-{:016}-01", 0)];
        let malformed = [
            "",
            "00-T-P",
            "00-T-P-01-",
            "ff-T-P-01",
            "00-P-T-01",
            "00-T-P-0A",
            "00-T-P-+1",
        ];
        for bad in malformed
            .into_iter()
            .chain(zeros.iter().map(String::as_str))
        {
            assert_eq!(parse(bad), None, "{bad}");
        }
    }
}
