//! The settings of a namespace whose loss an export reports.
//!
//! An export copies keys, and the user creates their destination. A destination without the
//! limits of its source accepts other writes, and keeps keys that the source would expire.

use ringwood_api::json::Policy;

use crate::import_export::loss::Loss;
use crate::import_export::summary::Summary;

/// Returns the options of the limits that `policy` has. These apply in every mode and are off by default.
fn limits(policy: &Policy) -> Vec<&'static str> {
    let all = [
        ("--default-ttl", policy.default_ttl),
        ("--value-len-max", policy.value_len_max),
        ("--bytes-max", policy.bytes_max),
        ("--requests-per-second", policy.requests_per_second),
    ];
    Vec::from_iter(
        all.into_iter()
            .filter_map(|(option, limit)| limit.map(|_| option)),
    )
}

/// Records that an export of the whole `namespace` omits its limits, if it has any.
pub(in crate::import_export) fn drop_limits(
    namespace: &str,
    policy: &Policy,
    summary: &mut Summary,
) {
    let limits = limits(policy);
    if !limits.is_empty() {
        let why = format!(
            "a file does not hold {}; a backup keeps the policy",
            limits.join(", ")
        );
        summary.lose(Loss::Policy, format!("namespace {namespace}"), why);
    }
}
