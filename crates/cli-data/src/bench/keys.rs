//! Key names and key distributions (zipfian, uniform, latest) of the benchmark.

use clap::ValueEnum;
use fastrand::Rng;

/// YCSB's zipfian constant.
const EXPONENT: f64 = 0.99;

/// The distribution from which records are drawn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Distribution {
    /// A few hot records, spread over the key space, get most requests.
    Zipfian,
    /// All records are equally likely.
    Uniform,
    /// The newest records get most requests.
    Latest,
}

/// The finalizer of `SplitMix64`. The names of the keys depend on it, so it must not change.
fn scramble(x: u64) -> u64 {
    let x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

/// Returns the key of a record. Numbers are scrambled, so that inserts are not sequential.
pub(crate) fn name(prefix: &str, number: u64) -> String {
    format!("{prefix}{:016x}", scramble(number.wrapping_add(1)))
}

/// Returns whether a key has the form that [`name`] produces.
pub(crate) fn is_name(prefix: &str, key: &str) -> bool {
    let digits = key.strip_prefix(prefix);
    digits.is_some_and(|digits| {
        digits.len() == 16
            && digits
                .bytes()
                .all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'))
    })
}

impl Distribution {
    /// Draws a record number below `count`, which must not be 0.
    pub(crate) fn draw(self, draw: &mut Rng, count: u64) -> u64 {
        match self {
            Self::Uniform => draw.u64(..count),
            // Scramble the rank, so that the hot records are not the first ones loaded.
            Self::Zipfian => scramble(zipf(draw, count)) % count,
            Self::Latest => count - 1 - zipf(draw, count),
        }
    }
}

/// Draws a rank below `count` by rejection-inversion (Hörmann and Derflinger, 1996). The method
/// needs no table, so `count` can grow between calls.
#[expect(clippy::cast_precision_loss, reason = "ranks are drawn, not counted")]
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "clamped to 1..=count before"
)]
fn zipf(draw: &mut Rng, count: u64) -> u64 {
    let most = count as f64;
    let area_first = area(1.5) - 1.0;
    let area_all = area(most + 0.5);
    let sure = 2.0 - area_inverse(area(2.5) - height(2.0));
    loop {
        let point = area_all + draw.f64() * (area_first - area_all);
        let x = area_inverse(point);
        let rank = x.round().clamp(1.0, most);
        if rank - x <= sure || point >= area(rank + 0.5) - height(rank) {
            return rank as u64 - 1;
        }
    }
}

fn height(x: f64) -> f64 {
    (-EXPONENT * x.ln()).exp()
}

/// The integral of [`height`].
fn area(x: f64) -> f64 {
    ((1.0 - EXPONENT) * x.ln()).exp_m1() / (1.0 - EXPONENT)
}

fn area_inverse(area: f64) -> f64 {
    let t = (area * (1.0 - EXPONENT)).max(-1.0);
    (t.ln_1p() / (1.0 - EXPONENT)).exp()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distributions_have_the_expected_range_and_skew() {
        let mut draw = Rng::with_seed(7);
        for count in [1, 2, 3, 1000, 1 << 40] {
            for distribution in [
                Distribution::Uniform,
                Distribution::Zipfian,
                Distribution::Latest,
            ] {
                assert!((0..1000).all(|_| distribution.draw(&mut draw, count) < count));
            }
        }
        let draws = 200_000;
        let share =
            |of: &mut dyn FnMut() -> bool| (0..draws).filter(|_| of()).count() * 1000 / draws;
        // With this exponent, the first of 1,000 ranks gets 1 / sum(r^-0.99) = 12.9 % of the draws.
        let first = share(&mut || zipf(&mut draw, 1000) == 0);
        assert!((120..140).contains(&first), "{first}");
        let newest = share(&mut || Distribution::Latest.draw(&mut draw, 1000) == 999);
        assert!((120..140).contains(&newest), "{newest}");
        let half = share(&mut || Distribution::Uniform.draw(&mut draw, 1000) < 500);
        assert!((490..510).contains(&half), "{half}");
    }

    #[test]
    fn names_are_different_and_of_one_length() {
        let names: std::collections::BTreeSet<_> =
            (0..10_000).map(|number| name("p/", number)).collect();
        assert_eq!(names.len(), 10_000);
        assert!(
            names
                .iter()
                .all(|name| name.len() == 18 && is_name("p/", name))
        );
        for other in [
            "p/",
            "p/notes",
            "q/0123456789abcdef",
            "p/0123456789ABCDEF",
            "p/0123456789abcdef0",
        ] {
            assert!(!is_name("p/", other), "{other}");
        }
    }
}
