//! The transcript runner detects differences, rewrites them, and rejects malformed files.
#![allow(clippy::unwrap_used)] // a failed `unwrap` is a test failure

use anyhow::Result;
use ringwood_testkit::transcript::{self, Adapter, Outcome, Request, Variables};

/// Prints the words of a request, or its input if it has one.
struct Echo;

impl Adapter for Echo {
    fn run(&mut self, request: &Request, _: &mut Variables) -> Result<String> {
        if request.input.is_empty() {
            return Ok(transcript::escape(request.words().join(" ").as_bytes()));
        }
        let selected = request.select(&request.input, |_| None)?;
        Ok(selected.unwrap_or_else(|| transcript::escape_lines(&request.input)))
    }
}

fn run(text: &str) -> Result<Outcome> {
    transcript::run("t.txt", text, &mut Echo)
}

#[test]
fn matching_output_passes_with_either_line_ending() {
    let text = r#"# A comment.
id 'a  b' 17 => id a...b ${n=10..20}
next 18 ${n} ${ab*2} => next ${>n} 17 abab
! 19
cat
< \xff\t\\
<
< end\c
> \xff\t\\
>
> end\c
cat <utf-16be <<< a => \x00a\c
cat <<< {"a":[{"k":"x"},{}]} | /a/# /a/*/k /a/k=x /b lines => 2 ["x",null] {"k":"x"} absent 1
cat <<< one\ntwo\n | grep w => two

each word a b
${word} ${1..3} => ${word} ${1..3}
"#;
    for text in [text.to_owned(), text.replace('\n', "\r\n")] {
        assert_eq!(run(&text).unwrap().differences, [""; 0]);
    }
}

#[test]
fn every_kind_of_difference_is_detected() {
    for text in [
        "a",
        "a => b",
        "a b => a",
        "a => a\n> b",
        "a => ...b",
        "cat <<< a\\nb\\n => ...",
        "cat <<< a => a",
        "a b => ${word=}",
        "21 => ${10..20}",
        "let n 5\n5 => ${>n}",
        "a b => ${word=} ${word}",
        "${a|b} => a",
        "each word a b\n${word} => a",
    ] {
        assert_eq!(run(text).unwrap().differences.len(), 1, "{text}");
    }
}

#[test]
fn difference_names_its_place_and_is_rewritten() {
    let outcome = run("# Kept.\nnew => old\n! x\ncat <<< 7\\nb\\n\n> ${0..}\n").unwrap();
    let expected = "t.txt:2: new\nexpected: old\n  actual: new";
    assert_eq!(outcome.differences[0], expected);
    let expected = "# Kept.\nnew => new\n! x\ncat <<< 7\\nb\\n\n> ${0..}\n> b\n";
    assert_eq!(outcome.rewritten, expected);
}

#[test]
fn malformed_transcript_and_forbidden_output_cannot_be_rewritten() {
    for (text, message) in [
        ("", "t.txt: there are no requests"),
        ("# Only a comment.\n", "there are no requests"),
        ("a => a\n\n> a", "t.txt:3: this line does not follow"),
        (" a", "must not start with a space"),
        ("+ a", "does not follow a request"),
        ("a\n+ b", "no pipelines"),
        ("each word a\n\na", "`each` has no requests"),
        ("a\neach word a", "must start its group"),
        ("'a", "quote is not closed"),
        ("${a", "is not closed"),
        ("${3..1}", "range is empty"),
        ("a => ${b}", "`b` has no value"),
        ("a\\q", "unknown escape"),
        ("cat <<< a | size", "unknown selector"),
        ("abc => abc\n! b", "the output contains `b`"),
    ] {
        let error = format!("{:#}", run(text).unwrap_err());
        assert!(error.contains(message), "{text}: {error}");
    }
}
