//! The policy flags of `namespace create` and `namespace set`, built from the table of policy fields.

use clap::builder::{BoolValueParser, PossibleValue, PossibleValuesParser, TypedValueParser};
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches, value_parser};
use ringwood_cli_core::units::{Bytes, Rate, Seconds, with_unit};
use ringwood_node::{FieldChange, FieldKind, Policy, PolicyField};
use serde_json::{Map, Value, json};

/// The order of the flags, and their help. Any other flag follows, with the description of its field.
#[rustfmt::skip]
const HELP: &[(&str, &str)] = &[
    ("default_ttl", "Time to live of values written without one, such as 90s, 1h30m or 7d"),
    ("history", "How long a strong namespace keeps its changes for watches. The default is 5m"),
    ("keep_versions", "How long a strong namespace keeps past versions for --at, `versions` and \
        `revert`, such as 1h. A shorter time, or `none`, deletes versions"),
    ("durability", "Acknowledge writes after they are synced to disk (synced) or before (buffered)"),
    ("read_consistency", "Consistency level of reads that name none. `none` restores the default, \
        a quorum"),
    ("write_consistency", "Consistency level of writes that name none. `none` restores the \
        default, a quorum"),
    ("sloppy", "Use a sloppy quorum: a hint stored for an unavailable replica counts towards a \
        write"),
    ("value_len_max", "Maximum size of a value, such as 64KiB"),
    ("requests_per_second", "Maximum requests per second. Each batch item counts as one. Excess \
        requests get HTTP 429"),
    ("bytes_max", "Approximate storage quota, such as 10GiB. Puts are rejected above it"),
    ("evict", "Use a strong namespace as a cache: delete the least recently used keys above \
        --bytes-max"),
    ("evict_volatile", "With --evict, delete only keys that have a time to live"),
    ("keep_changes", "How long `ringwood changes` can continue a cursor, such as 24h. An eventual \
        namespace has a change feed only with this"),
    ("protected", "Refuse to drop the namespace, to delete all its keys at once, to overwrite \
        it in a restore, and to give it a weaker policy or fewer replicas"),
    ("shards_max", "Number of shards at which splits stop. The default is 256"),
    ("split_bytes", "Size above which a shard splits. The default is 4GiB"),
    ("mode", "Consistency mode. A strong namespace is linearizable and has compare-and-set, \
        transactions, watches and locks. The default is eventual"),
    ("shards", "Shards of a strong namespace: `auto` to split them as they grow, or a fixed power \
        of two, up to the number of partitions. The default is 1"),
    ("partitioning", "How a strong namespace divides its keys among shards. `range` makes scans \
        cheap, implies --shards auto, and has no leases or locks. The default is hash"),
    ("routing", "Part of a key that decides its place: whole-key (the default), braces, or before: \
        and a separator. It can change only in a strong namespace with one hash shard"),
    ("conflicts", "How concurrent writes are resolved: the last write wins (lww), all values are \
        kept (siblings), or the keys are counters or sets that merge automatically"),
];

/// Values of flags, each with another name that stands for it.
const ALIASES: [(&str, &str); 3] = [
    ("one", "eventual"),
    ("quorum", "strong"),
    ("lww", "lww-register"),
];

/// The policy fields that the command line sets. Only a new namespace has flags for the fixed ones.
#[derive(Debug)]
pub(super) struct PolicyFlags<const IS_NEW: bool>(pub(super) Map<String, Value>);

impl<const IS_NEW: bool> PolicyFlags<IS_NEW> {
    fn fields() -> impl Iterator<Item = &'static PolicyField> {
        Policy::FIELDS.iter().filter(|field| match field.name {
            // `cluster settings --replicas` and `--shards auto` set these.
            "replicas" | "auto_split" => false,
            _ => field.is_editable() || (IS_NEW && field.is_option()),
        })
    }
}

impl<const IS_NEW: bool> Args for PolicyFlags<IS_NEW> {
    fn augment_args(command: Command) -> Command {
        let mut flags = Vec::from_iter(Self::fields().map(flag));
        flags.sort_by_key(|flag| HELP.iter().take_while(|row| flag.get_id() != row.0).count());
        command.args(flags)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl<const IS_NEW: bool> FromArgMatches for PolicyFlags<IS_NEW> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let given = |field: &PolicyField| {
            let id = flag_id(field.name);
            let value = match field.kind {
                FieldKind::Switch => Value::Bool(*matches.get_one::<bool>(id)?),
                _ => matches.get_one::<Value>(id)?.clone(),
            };
            Some(match (field.name, value) {
                ("shards", Value::String(_)) => ("auto_split".to_owned(), Value::Bool(true)),
                (name, value) => (name.to_owned(), value),
            })
        };
        Ok(Self(Self::fields().filter_map(given).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|given| self.0.extend(given.0))
    }
}

/// Returns the id of the flag for a policy field. A flag takes any unit of time, so its name has none.
pub(crate) fn flag_id(field: &str) -> &str {
    field.trim_end_matches("_seconds")
}

/// Builds the flag of a field. Its parser returns the JSON value, except that a switch stays a `bool`:
/// clap shares the value of `--sloppy` with the global option of that name.
fn flag(field: &PolicyField) -> Arg {
    let id = flag_id(field.name);
    let help = HELP.iter().find(|row| row.0 == id);
    let flag = Arg::new(id)
        .long(leak(id.replace('_', "-")))
        .value_name(leak(id.to_uppercase()))
        .help(help.map_or(field.about.trim_end_matches('.'), |row| row.1));
    let has_none = field.change == FieldChange::SetOrClear;
    let amount = |flag: Arg, unit: &str, parse: fn(&str) -> Result<u64, String>| {
        let none = if has_none { "|none" } else { "" };
        flag.value_name(leak(format!("{unit}{none}")))
            .value_parser(move |text: &str| match text {
                "none" if has_none => Ok(Value::Null),
                _ => parse(text).map(Value::from),
            })
    };
    let flag = match field.kind {
        FieldKind::Switch => flag
            .value_name("true|false")
            .value_parser(BoolValueParser::new()),
        FieldKind::Count if has_none => amount(flag, "N", |text| {
            text.parse().map_err(|error| format!("{error}"))
        }),
        FieldKind::Count => flag
            .value_name("N")
            .value_parser(value_parser!(u32).map(Value::from)),
        FieldKind::Seconds => amount(flag, "TIME", |text| Ok(with_unit::<Seconds>(text)?.0)),
        FieldKind::Bytes => amount(flag, "SIZE", |text| Ok(text.parse::<Bytes>()?.0)),
        FieldKind::Rate => amount(flag, "RATE", |text| Ok(text.parse::<Rate>()?.0)),
        FieldKind::Text => flag.value_parser(move |text: &str| {
            Ok::<_, String>(json!((!has_none || text != "none").then_some(text)))
        }),
        FieldKind::Choice(names) => flag.value_parser(choice(names, has_none)),
    };
    match id {
        "shards" => flag.value_name("N|auto").value_parser(parse_shards),
        "routing" => flag.value_name("RULE"),
        "read_consistency" | "write_consistency" => flag.value_name("LEVEL").ignore_case(true),
        _ => flag,
    }
}

fn choice(names: &'static [&'static str], has_none: bool) -> impl TypedValueParser<Value = Value> {
    let mut values: Vec<PossibleValue> = Vec::new();
    for &name in names {
        if !values.iter().any(|value| value.matches(name, false)) {
            let alias = ALIASES.iter().find(|row| row.0 == name).map(|row| row.1);
            values.push(PossibleValue::new(name).aliases(alias));
        }
    }
    let none = has_none.then(|| PossibleValue::new("none"));
    PossibleValuesParser::new(values.iter().cloned().chain(none)).map(move |text| {
        let value = values.iter().find(|value| value.matches(&text, true));
        json!(value.map(PossibleValue::get_name))
    })
}

fn parse_shards(text: &str) -> Result<Value, &'static str> {
    match text.parse::<u32>() {
        Ok(count) => Ok(count.into()),
        Err(_) if text == "auto" => Ok(text.into()),
        Err(_) => Err("expected a number or `auto`"),
    }
}

/// Clap takes only static names. A process builds its parser at most twice.
fn leak(text: String) -> &'static str {
    text.leak()
}
