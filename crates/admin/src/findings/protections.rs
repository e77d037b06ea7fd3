//! Detects protections that only some members have, and waivers that no member uses.

use std::collections::BTreeMap;

use ringwood_api::json::{ClusterReply, Finding, ProtectionsReply};
use ringwood_control::protections::Protection;

/// Returns the findings about protections.
pub(super) fn detect(cluster: &ClusterReply) -> Vec<Finding> {
    let protections = &cluster.protections;
    let mut lacking = BTreeMap::<Vec<&str>, Vec<&str>>::new();
    let mut unreported = BTreeMap::<Vec<&str>, Vec<&str>>::new();
    for gap in &protections.gaps {
        if protections.waived.contains(&gap.protection) {
            continue;
        }
        let members = gap.lacking.iter().map(String::as_str);
        (lacking.entry(members.collect()).or_default()).push(&gap.protection);
        // The finding about the upgrade already names a member of an earlier release.
        let members =
            (gap.unreported.iter()).filter(|name| !cluster.upgrade_blocked_by.contains(name));
        let members = members.map(String::as_str);
        (unreported.entry(members.collect()).or_default()).push(&gap.protection);
    }
    let has_members = |(members, _): &(Vec<&str>, Vec<&str>)| !members.is_empty();
    let lacking = lacking.into_iter().filter(has_members).map(missing);
    let unreported = unreported.into_iter().filter(has_members).map(unknown);
    (lacking.chain(unreported).chain(unused_waivers(protections))).collect()
}

fn missing((members, protections): (Vec<&str>, Vec<&str>)) -> Finding {
    Finding {
        message: format!(
            "The cluster is not protected by {}, because only some members have the settings. These \
             members lack them: {}.",
            protections.join(", "),
            members.join(", ")
        ),
        action: format!(
            "Restart them one at a time with the settings of the other members. If the difference is \
             intended, run `ringwood cluster waive {}`.",
            protections.join(" ")
        ),
        ..Finding::of_kind("protection_missing")
    }
}

fn unknown((members, protections): (Vec<&str>, Vec<&str>)) -> Finding {
    Finding {
        message: format!(
            "The cluster cannot rely on {}, because these members have not reported their protections: {}.",
            protections.join(", "),
            members.join(", ")
        ),
        action: "Start, upgrade or remove them.".to_owned(),
        ..Finding::of_kind("protection_unreported")
    }
}

fn unused_waivers(protections: &ProtectionsReply) -> Option<Finding> {
    let has_gap = |name: &str| protections.gaps.iter().any(|gap| gap.protection == name);
    let waived = protections.waived.iter().map(String::as_str);
    let unused: Vec<&str> = waived.filter(|name| !has_gap(name)).collect();
    let remedy = match unused.contains(&Protection::Encryption.name()) {
        true => "An encrypted directory always needs its key, so rebuild the nodes",
        false => "Restart the nodes",
    };
    (!unused.is_empty()).then(|| Finding {
        message: format!(
            "Every node has {}, but a waiver lets a node start with less.",
            unused.join(", ")
        ),
        action: format!(
            "{remedy} without these settings, or run `ringwood cluster waive --cancel {}`.",
            unused.join(" ")
        ),
        ..Finding::of_kind("protection_waived")
    })
}

#[cfg(test)]
mod tests {
    use ringwood_api::json::ProtectionGap;

    use super::*;

    #[test]
    fn gaps_with_the_same_members_share_a_finding_unless_a_waiver_or_the_upgrade_explains_them() {
        let gap = |protection: &str| ProtectionGap {
            protection: protection.to_owned(),
            lacking: vec!["n2".to_owned()],
            unreported: vec!["n3".to_owned(), "n4".to_owned()],
        };
        let cluster = ClusterReply {
            protections: ProtectionsReply {
                demanded: Vec::new(),
                waived: vec!["tls".to_owned(), "audit-log".to_owned()],
                gaps: ["encryption", "tokens", "tls"].map(gap).into(),
            },
            upgrade_blocked_by: vec!["n4".to_owned()],
            ..ClusterReply::default()
        };
        let [missing, unknown, unused] = &detect(&cluster)[..] else {
            panic!("{:?}", detect(&cluster));
        };
        assert!(missing.message.ends_with("lack them: n2."));
        assert!(missing.action.ends_with("waive encryption tokens`."));
        assert!(unknown.message.ends_with("their protections: n3."));
        assert!(unused.action.ends_with("waive --cancel audit-log`."));
    }
}
