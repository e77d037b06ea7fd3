//! Draws random commands from the templates in `commands.txt`.
//!
//! In a template, `a|b` is a choice, `[a]` is optional, `a=b` is two arguments, and `a...` repeats
//! up to 200 times. `$s`, `$h`, `$l`, `$t` and `$z` are keys that mostly hold a string, a hash, a
//! list, a set and a sorted set. A capital letter is the key of the family that grows large, and
//! `$k` is any of these keys. Words in capitals are values (see [`Generator::expand`]).
//!
//! Some commands get a key of another family or an invalid argument, unless their template starts
//! with `!`. This keeps `$x` a sorted set with equal scores, and the sums in `$f` and `$g` exact.
//! A template that starts with `?` would block, so it is used only in transactions.

use fastrand::Rng;

const TEMPLATES: &str = include_str!("commands.txt");

const FAMILIES: [&str; 5] = ["s", "h", "l", "t", "z"];
const KEYS_PER_FAMILY: usize = 6;

pub(super) struct Generator {
    draw: Rng,
    templates: Vec<&'static str>,
    /// A transaction in a sharded namespace cannot always contain `KEYS` or `DBSIZE`.
    is_sharded: bool,
}

/// Returns whether `arg` has the form of a generated key.
pub(super) fn is_key(arg: &str) -> bool {
    matches!(arg.as_bytes(), [b'a'..=b'z', b'0'..=b'9']) && !arg.starts_with(['i', 'u'])
}

impl Generator {
    pub(super) fn new(seed: u64, is_sharded: bool) -> Self {
        let templates = TEMPLATES.lines().filter(|line| !line.starts_with('#'));
        Self {
            draw: Rng::with_seed(seed),
            templates: templates.collect(),
            is_sharded,
        }
    }

    /// Returns a number below `bound`.
    pub(super) fn below(&mut self, bound: usize) -> usize {
        self.draw.usize(..bound)
    }

    /// Returns at least `count` commands, some of which form transactions.
    pub(super) fn batch(&mut self, count: usize) -> Vec<Vec<String>> {
        let mut commands = Vec::new();
        while commands.len() < count {
            if self.below(25) > 0 {
                commands.push(self.command(false));
                continue;
            }
            if self.below(3) == 0 {
                commands.push(self.fill("watch $s|$l $k [$k]"));
                commands.push(self.fill("get=$s|set=$s=V|rpush=$l=M|del=$k|unwatch"));
            }
            commands.push(self.fill("multi"));
            for _ in 0..self.below(7) {
                let command = self.command(true);
                let reads_all_keys = matches!(&*command[0].to_lowercase(), "keys" | "dbsize");
                if !(self.is_sharded && reads_all_keys) {
                    commands.push(command);
                }
            }
            commands.push(self.fill("exec|exec|exec|exec|exec|exec|discard"));
        }
        commands
    }

    /// Returns a command for `template`.
    pub(super) fn fill(&mut self, template: &str) -> Vec<String> {
        let mut args = Vec::new();
        for word in template.split(' ') {
            let optional = word
                .strip_prefix('[')
                .and_then(|word| word.strip_suffix(']'));
            let (word, times) = match (optional, word.strip_suffix("...")) {
                (Some(word), _) => (word, self.below(2)),
                (_, Some(word)) => (word, 1 + self.below(200)),
                _ => (word, 1),
            };
            let choices: Vec<_> = word.split('|').collect();
            for _ in 0..times {
                for part in self.pick(&choices).split('=') {
                    args.push(self.expand(part, times > 1));
                }
            }
        }
        args
    }

    fn command(&mut self, may_block: bool) -> Vec<String> {
        let at = self.below(self.templates.len());
        let template = match self.templates[at].split_at(2) {
            ("! ", template) => return self.fill(template),
            ("? ", template) if may_block => template,
            ("? ", _) => return self.command(may_block),
            _ => self.templates[at],
        };
        if self.below(20) == 0 {
            let family = format!("${}", self.pick(&FAMILIES));
            return self.fill(&template.replace(&family, "$k"));
        }
        let mut args = self.fill(template);
        let junk = [
            "junk",
            "",
            "1.5x",
            "9223372036854775807",
            "-9223372036854775807",
        ];
        let (junk, at) = (self.pick(&junk), self.below(args.len()));
        match self.below(40) {
            0 => args.truncate(at + 1),
            1 => args.push("junk".to_owned()),
            2 | 3 if at > 0 && !is_key(&args[at]) => junk.clone_into(&mut args[at]),
            4 => args[0].make_ascii_uppercase(),
            _ => {}
        }
        args
    }

    /// Replaces a placeholder. `is_bulk` spreads members over a range of thousands.
    fn expand(&mut self, word: &str, is_bulk: bool) -> String {
        match word {
            "$k" => format!("{}{}", self.pick(&FAMILIES), self.below(KEYS_PER_FAMILY)),
            "$H" | "$L" | "$T" | "$Z" => format!("{}0", word[1..].to_lowercase()),
            _ if word.starts_with('$') => format!("{}{}", &word[1..], self.below(KEYS_PER_FAMILY)),
            // A member.
            "M" if is_bulk || self.below(8) == 0 => format!("member:{}", self.below(4000)),
            "M" => self
                .pick(&["1", "2", "3", "10", "-5", "2.5", "a", "ab", "b", "é", ""])
                .into(),
            // A value, which may be too long to be stored inline.
            "V" if self.below(8) == 0 => "long".repeat(30 + self.below(40)),
            "V" => self
                .pick(&["", "x", "hello world", "yellow", "12", "007", "a\r\nb"])
                .into(),
            // An integer, an index, a count and a score.
            "N" if self.below(8) == 0 => self
                .pick(&["9223372036854775800", "-9223372036854775800"])
                .into(),
            "N" | "I" if self.below(6) == 0 => (self.below(1200).cast_signed() - 600).to_string(),
            "N" | "I" => (self.below(17).cast_signed() - 8).to_string(),
            "C" if self.below(8) == 0 => self.below(150).to_string(),
            "C" => self.below(5).to_string(),
            "F" => ((self.below(80) as f64 - 40.0) / 4.0).to_string(),
            // A bound of a range of scores, and of names.
            "B" if self.below(4) == 0 => self.pick(&["-inf", "+inf", "(inf", "(-inf"]).into(),
            "B" => self.pick(&["", "("]).to_owned() + &self.expand("F", false),
            "L" if self.below(4) == 0 => self.pick(&["-", "+", "-", "+", "a"]).into(),
            "L" => self.pick(&["[", "("]).to_owned() + &self.expand("M", true),
            // The type of a bit field.
            "T" => self
                .pick(&["u1", "i5", "u8", "i16", "u63", "i64", "u64"])
                .into(),
            // Times that no run reaches, so that no reply depends on the moment of an expiry.
            "LATER" => (1_000_000 + self.below(1_000_000)).to_string(),
            "FUTURE" => (4_000_000_000 + 1000 * self.below(4) as u64).to_string(),
            "LATER_MS" | "FUTURE_MS" => self.expand(&word[..word.len() - 3], false) + "000",
            _ => word.to_owned(),
        }
    }

    fn pick<'a>(&mut self, choices: &[&'a str]) -> &'a str {
        choices[self.below(choices.len())]
    }
}
