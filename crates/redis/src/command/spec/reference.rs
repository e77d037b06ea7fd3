//! Generates `docs/reference/redis-commands.md` from the command table and checks that it is current.

use std::fmt::Write;
use std::path::Path;

use super::table::{SUPPORTED, UNSUPPORTED};

const INTRODUCTION: &str = "\
<!-- Generated from crates/redis/src/command/spec/table.rs. Update it with `RINGWOOD_UPDATE_DOCS=1 cargo test -p ringwood-redis reference`. -->

# Redis commands

The commands on this page have the options, replies and errors of Redis 7.4, apart from the differences that it lists.
All of them work in a strong namespace. The column *Eventual* marks those that also work in an eventual namespace.

## Differences in all commands

- **Keys** have 1 byte to 64 KiB. Writing the empty key is an error.
- **Strings** are limited to 512 MiB, and **elements** to 1 MiB by default. Commands cannot read, rename or copy a
  [large value](../concepts/large-values.md#redis-commands).
- **Work is bounded.** A command or transaction has up to 96 MiB by default, replies with 120 MiB, and reads up to about two million
  small elements. A command beyond a [limit](limits.md#redis-commands) returns an error and changes nothing.
  Such an error, a quota or a full disk fails a transaction as a whole.
- **A shard runs one write at a time.** A write that handles every element of a large collection, such as `COPY` or
  `ZUNIONSTORE`, delays the other writes of its shard. Large commands of a node may also wait for each other. One that
  outlasts the request timeout is cancelled. `DEL` and `RENAME` take constant time.
- **Order.** Small hashes and sets have the order of Redis with its default limits, unless they are stored in an old format.
  A scan returns a small hash, set or sorted set in that order, in one page. Otherwise `COUNT` has an effect up to 10,000.
- **Patterns** have up to 255 characters after their first wildcard.
- **Numbers** are decimal. Hexadecimal floats such as `0x1p3` are rejected, and a score of `-0` is stored as `0`.
  A score is shown with the fewest digits that identify it. Redis uses more digits for a few numbers.
- **Ranges of names** (`BYLEX`) need equal scores, as in Redis. Otherwise they cover only the members with the lowest score.
- **Errors** show control characters from the request as spaces.
";

fn render() -> String {
    let mut page = INTRODUCTION.to_owned();
    for family in SUPPORTED.chunk_by(|a, b| a.group == b.group) {
        let (initial, rest) = family[0].group.title().split_at(1);
        writeln!(page, "\n## {}{rest}\n", initial.to_uppercase()).unwrap();
        page += "| Command | Effect | Eventual | Differences |\n|---|---|---|---|\n";
        for spec in family {
            let name = spec.name.to_uppercase().replace('|', " ");
            let eventual = if spec.works_in_eventual() { "Yes" } else { "" };
            let (summary, differences) = (spec.summary, spec.differences);
            writeln!(
                page,
                "| `{name}` | {summary} | {eventual} | {differences} |"
            )
            .unwrap();
        }
    }
    page += "\n## Unsupported commands\n\nThese commands return `ERR unknown command` with the reason.\n\n";
    page += "| Commands | Reason |\n|---|---|\n";
    for alike in UNSUPPORTED.chunk_by(|a, b| a.differences == b.differences) {
        let names: Vec<_> = alike.iter().map(|spec| spec.name.to_uppercase()).collect();
        writeln!(
            page,
            "| `{}` | {} |",
            names.join("`, `"),
            alike[0].differences
        )
        .unwrap();
    }
    page
}

#[test]
#[allow(clippy::disallowed_methods, reason = "the page is a source file")]
fn command_reference_matches_the_table() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/redis-commands.md");
    if std::env::var_os("RINGWOOD_UPDATE_DOCS").is_some_and(|value| value == "1") {
        std::fs::write(&path, render()).unwrap();
    }
    assert!(
        std::fs::read_to_string(&path).unwrap() == render(),
        "docs/reference/redis-commands.md is stale; run this test with RINGWOOD_UPDATE_DOCS=1"
    );
}
