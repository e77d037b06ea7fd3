//! The lifetime of the hidden namespaces of a restore that may not overwrite.

use ringwood_backup::ledger::{
    Job, Ledger, Outcome, Phase, Restore, RestoreTarget, StagedRestore, Work,
};
use ringwood_backup::{BackupId, Replicas};
use ringwood_node::{Policy, StagedNamespace, StagingRequest};

use crate::support::Single;

/// A standalone node with its ledger.
struct Site {
    single: Single,
    ledger: Ledger,
}

impl Site {
    /// Returns a site whose restore is writing to `default~staged`.
    fn loading() -> Self {
        let mut site = Self {
            single: Single::new(1),
            ledger: Ledger::default(),
        };
        site.start(1);
        site.commit(|ledger| {
            ledger.advance(0);
            Some(StagingRequest::Create(namespaces()))
        });
        site
    }

    fn start(&mut self, token: u64) {
        let restore = Restore {
            id: BackupId::new(0, 0),
            partitions: 1,
            token,
            targets: vec![RestoreTarget {
                name: "default".into(),
                replaces: Some(1),
                ..RestoreTarget::default()
            }],
            with_settings: false,
            settings: Box::default(),
            staging: Some(StagedRestore {
                is_resumable: true,
                spares_writes: true,
                ..StagedRestore::default()
            }),
            resumes: None,
        };
        let job = Job::new(String::new(), 1, Work::Restore(restore), 0);
        self.commit(|ledger| ledger.start(job).ok().and(None));
    }

    fn fail(&mut self) {
        self.commit(|ledger| ledger.end(0, Outcome::Failed(String::new())).and(None));
    }

    fn commit(&mut self, change: impl FnOnce(&mut Ledger) -> Option<StagingRequest>) {
        let earlier = self.ledger.clone();
        if let Some(request) =
            change(&mut self.ledger).or_else(|| self.ledger.cleanup_since(&earlier))
        {
            self.single
                .node()
                .stage_locally(&request, "job", b"")
                .unwrap();
        }
    }

    fn names(&self) -> Vec<String> {
        let all = self.single.node().namespace_admin().all_with_hidden();
        all.iter().map(|one| one.name().to_owned()).collect()
    }
}

fn namespaces() -> Vec<StagedNamespace> {
    vec![StagedNamespace {
        name: "default".into(),
        policy: Policy::default(),
        generation: ringwood_control::topology::Generation::FIRST,
        home: None,
        keeps_tokens: true,
    }]
}

#[test]
fn staging_2_hidden_copy_of_a_failed_restore_lasts_until_another_restore_or_an_abandonment() {
    let [mut resumed, mut superseded, mut abandoned] = [(); 3].map(|()| {
        let mut site = Site::loading();
        site.fail();
        site
    });
    resumed.start(1);
    assert_eq!(resumed.names(), ["default", "default~staged"]);
    assert!(resumed.ledger.writes_interrupted_at().is_some());
    superseded.start(2);
    abandoned.commit(|ledger| ledger.abandon_restores("").and(None));
    // The backup of the superseded restore may still be the only copy of its keys.
    for (site, unfinished) in [(superseded, 1), (abandoned, 0)] {
        assert_eq!(site.names(), ["default"]);
        assert_eq!(site.ledger.unfinished_restores().count(), unfinished);
    }
}

#[test]
fn staging_5_replaced_namespace_is_kept_unless_it_was_found_empty() {
    for has_keys in [Some(false), Some(true), None] {
        let mut site = Site::loading();
        let old = site.single.node().namespace("default").unwrap().id();
        site.commit(|ledger| {
            ledger.advance(0);
            ledger
                .restore_in_mut(1, Phase::Finish)?
                .switch(&namespaces())
        });
        site.commit(|ledger| {
            let has_keys = has_keys?;
            ledger
                .restore_in_mut(1, Phase::Finish)?
                .keep_replaced(|_| has_keys)
        });
        site.fail();
        if has_keys == Some(false) {
            assert_eq!(site.names(), ["default"]);
        } else {
            let kept = site
                .single
                .node()
                .namespace("default-kept-00000000")
                .unwrap();
            let job = site.ledger.jobs().next().unwrap();
            assert_eq!(
                job.restore().unwrap().targets[0].kept_as.as_deref(),
                Some(kept.name())
            );
            assert!(kept.id() == old && !kept.is_replaced());
        }
    }
}

/// The leader ends such a job as failed. Its record must stay readable, and must keep its backup from prunes.
#[test]
fn stored_restore_into_visible_namespaces_is_recognised_and_stays_unfinished() {
    let current = Site::loading().ledger;
    assert!(!current.running().unwrap().loads_visible_namespaces());
    let stored = serde_json::to_string(&current).unwrap();
    let staging = r#""staging":{"is_in_place":false,"has_switched":false,"is_resumable":true,"spares_writes":true}"#;
    assert!(stored.contains(staging), "{stored}");
    for (fields, phase) in [
        (r#""clears":1"#, "clear"),
        (r#""clears":null"#, "load"),
        (
            r#""staging":{"is_in_place":true,"has_switched":true}"#,
            "load",
        ),
    ] {
        let earlier = stored.replace(staging, fields);
        let earlier = earlier.replace(r#""phase":"load""#, &format!(r#""phase":"{phase}""#));
        let mut ledger = Ledger::decode(earlier.as_bytes()).unwrap();
        assert!(
            ledger.running().unwrap().loads_visible_namespaces(),
            "{earlier}"
        );
        ledger.end(0, Outcome::Failed(String::new()));
        assert_eq!(ledger.unfinished_restores().count(), 1, "{earlier}");
    }
}
