//! Detects regions that are unreachable or lag behind, and shards that lack a third region.

use ringwood_api::human;
use ringwood_api::json::{Finding, RegionRow};

/// The lag, in seconds, above which a reachable region is reported.
const LAG_MAX: f64 = 10.0;
const RUNBOOK: &str = "docs/operations/regions.md";

/// Returns the findings about regions. A cluster without regions has none.
pub(super) fn detect(regions: &[RegionRow]) -> Vec<Finding> {
    let finding = |region| unreachable(regions, region).or_else(|| lagging(region));
    regions.iter().filter_map(finding).collect()
}

/// Returns whether `region` is unreachable and leaves the others without a majority of the voters.
pub(super) fn blocks_metadata(regions: &[RegionRow], region: &RegionRow) -> bool {
    let voters: usize = regions.iter().map(|one| one.voters).sum();
    region.is_unreachable() && region.voters > 0 && region.voters * 2 >= voters
}

/// Returns the finding about shards with the home `all` whose voters share one region.
pub(super) fn unspread(shards: u64) -> Option<Finding> {
    (shards > 0).then(|| Finding {
        message: format!(
            "Shards with the home `all` have all their voters in one region, so the loss of that \
             region would stop their writes. Affected shards: {}.",
            human::count(shards)
        ),
        action: "This home needs two serving regions and a data node in a third. Add what is \
            missing, or choose one region with `ringwood namespace home`."
            .to_owned(),
        ..Finding::of_kind("shards_unspread")
    })
}

fn unreachable(regions: &[RegionRow], region: &RegionRow) -> Option<Finding> {
    if !region.is_unreachable() {
        return None;
    }
    let name = &region.name;
    let mut message = format!(
        "No node of the region {name} responds. Either the region is down, or the link to it is cut \
         and it still serves its own clients."
    );
    if region.replicas > 0 {
        message += &format!(
            " Requests at `each-quorum` or `all` fail. Queued for {name}: {} (lag {}).",
            human::bytes(region.queued_bytes),
            human::lag(region)
        );
    }
    if blocks_metadata(regions, region) {
        message += &format!(
            " Without the region {name}, the metadata voters have no majority, so the cluster \
             cannot be changed from here, and a node that restarts cannot serve."
        );
    }
    Some(Finding {
        severe: region.replicas > 0,
        message,
        action: format!(
            "Restore the link or the nodes, and the regions catch up automatically. Do not remove \
             single nodes. If the region is lost for good, follow {RUNBOOK}."
        ),
        ..Finding::of_kind("region_unreachable")
    })
}

fn lagging(region: &RegionRow) -> Option<Finding> {
    (region.reported_lag_seconds > LAG_MAX).then(|| Finding {
        message: format!(
            "The region {} lags by {}, with {} queued. Its clients read older data, and the loss \
             of another region would lose the writes that it lacks.",
            region.name,
            human::lag(region),
            human::bytes(region.queued_bytes)
        ),
        action: format!(
            "The lag shrinks by itself after an outage. Otherwise check the bandwidth of the link \
             and the nodes of the region; see {RUNBOOK}."
        ),
        ..Finding::of_kind("region_lagging")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn region(name: &str, nodes_reachable: usize, voters: usize, lag: f64) -> RegionRow {
        RegionRow {
            name: name.to_owned(),
            replicas: 3,
            nodes: 3,
            nodes_reachable,
            voters,
            lag_seconds: Some(lag),
            reported_lag_seconds: lag,
            ..RegionRow::default()
        }
    }

    #[test]
    fn cut_is_reported_once_and_names_a_missing_metadata_majority() {
        let cut = |voters| {
            detect(&[
                region("eu", 3, 5 - voters, 0.0),
                region("us", 0, voters, 60.0),
            ])
        };
        assert!(matches!(&cut(2)[..], [one] if one.message.contains("or the link to it is cut")));
        assert!(!cut(2)[0].message.contains("majority"));
        let expected = "Without the region us, the metadata voters have no majority";
        assert!(cut(3)[0].message.contains(expected));
    }

    #[test]
    fn shards_without_a_third_region_are_reported() {
        assert_eq!(unspread(0), None);
        assert!(unspread(3).unwrap().message.ends_with("shards: 3."));
    }

    #[test]
    fn reachable_region_is_reported_only_while_it_lags() {
        assert_eq!(
            detect(&[region("eu", 3, 3, 0.0), region("us", 1, 2, 0.4)]),
            []
        );
        assert!(
            detect(&[region("us", 3, 2, 30.0)])[0]
                .message
                .contains("lags by 30.0 s")
        );
    }
}
