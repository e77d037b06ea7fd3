//! Compares long strings and bitmaps, and transactions and replies that exceed a log entry or a frame.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use ringwood_testkit::http;

use super::generate::Generator;
use super::{Comparison, connect};

/// The number of random commands on long strings.
const COMMANDS: usize = 300;

/// Positions in bytes near the end of a chunk, the size from which a string is chunked, the end of the
/// window of a search, and the limit for plain values.
const EDGES: [usize; 6] = [0, 4096, 16_384, 65_536, 1 << 20, 1_250_000];

/// `@` stands for a position in bytes, and `%` for one in bits.
const TEMPLATES: [&str; 16] = [
    "setbit long|wide % 0|1|1|2",
    "setbit long|wide %|4294967296|-1 1",
    "getbit long|wide %",
    "setrange long|wide @|@|536870912 abcde",
    "append long|wide abc",
    "getrange long|wide @|-5 @|-1",
    "strlen|strlen|type|ttl|incr|llen|getdel long|wide",
    "bitcount long|wide [@=@|%=%=bit]",
    "bitpos long|wide 0|1 [@|@=@|%=%=bit]",
    "bitfield long|wide incrby i64 % -77 get u13 %",
    "bitop and|or|xor wide long wide",
    "bitop not wide long",
    "copy wide long replace",
    "rename wide long",
    "expire long|wide 100000",
    "set long|wide short [keepttl] [get]",
];

impl Comparison {
    /// Runs random commands on strings that are stored in chunks.
    pub(super) fn compare_long_strings(&mut self, random: &mut Generator) -> Result<()> {
        for at in 0..COMMANDS {
            self.choose_protocol(at)?;
            let words = TEMPLATES[random.below(TEMPLATES.len())];
            let mut command = random.fill(words);
            for arg in &mut command {
                let byte = (EDGES[random.below(EDGES.len())] + random.below(5)).saturating_sub(2);
                match arg.as_str() {
                    "@" => *arg = byte.to_string(),
                    "%" => *arg = (8 * byte + random.below(8)).to_string(),
                    _ => {}
                }
            }
            let before = self.differences.count;
            self.compare(vec![command])?;
            self.reset_after(before)?;
        }
        self.compare_lines(&["mget long wide", "del long wide"])
    }

    /// Sends commands of `len` bytes through each node, and returns the number of elections meanwhile.
    /// The nodes have the HTTP `urls`, and consecutive Redis ports from `address` on.
    pub(super) fn compare_large_commands(
        &mut self,
        len: usize,
        mut address: SocketAddr,
        urls: &[String],
    ) -> Result<u64> {
        let metric = r#"ringwood_strong_elections_total{namespace="redis"}"#;
        // A node without a copy of the shard lacks the metric.
        let elections = || {
            urls.iter()
                .filter_map(|url| http::metric::<u64>(url, metric).ok())
                .sum::<u64>()
        };
        let before = elections();
        for round in 0..urls.len() {
            self.ours = connect(address)?;
            self.compare_large_round(len, round)?;
            address.set_port(address.port() + 1);
        }
        let after = elections();
        ensure!(after > 0, "no node reports {metric}");
        Ok(after.abs_diff(before))
    }

    /// Writes and reads `len` bytes as a string, as a bitmap and in a transaction, in one shard. The
    /// `round` selects the protocol.
    fn compare_large_round(&mut self, len: usize, round: usize) -> Result<()> {
        self.choose_protocol(round)?;
        let compared = self.history.len();
        self.compare_lines(&[
            &format!("set long {}", "0123456789".repeat(len.div_ceil(10))),
            &format!("setbit wide {} 1", 8 * len),
            "setbit long 10000000 1",
            "bitop and wide wide long",
            "bitcount wide",
            "getdel long",
        ])?;
        let writes = (0..len / 1000).map(|n| split(&format!("hset fields {n} {n:01000}")));
        self.compare(
            [split("multi")]
                .into_iter()
                .chain(writes)
                .chain([split("exec")])
                .collect(),
        )?;
        self.compare_lines(&["hgetall fields", "del fields wide"])?;
        // The history would keep all values in memory.
        self.history.truncate(compared);
        Ok(())
    }

    fn compare_lines(&mut self, lines: &[&str]) -> Result<()> {
        lines
            .iter()
            .try_for_each(|line| self.compare(vec![split(line)]))
    }

    fn choose_protocol(&mut self, round: usize) -> Result<()> {
        for server in [&mut self.ours, &mut self.theirs] {
            ensure!(
                !server.call(&["hello", ["2", "3"][round % 2]])?.is_error(),
                "HELLO failed"
            );
        }
        Ok(())
    }
}

fn split(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}
