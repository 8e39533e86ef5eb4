//! Tests of jobs that continue another cluster's job from its record in a bucket.

use convoy_common::ids::{Attempt, Generation, StepIndex};
use convoy_common::inputs::InputKind;

use super::accounts::from_user;
use super::fixtures::*;
use crate::backups::shortfalls;
use crate::codec::{decode_record, encode_record};
use crate::job::JobRecord;
use crate::spec::StoredSpec;
use crate::version::ClusterVersion;
use crate::{Cluster, Command};

/// Has a checkpoint of step 4.
fn record() -> JobRecord {
    let mut record = Scenario::saved_on_one_node().job().record("{}".to_owned());
    record.checkpoints[0].key.folder = "s3://b/digits-1".to_owned();
    decode_record(&encode_record(&record).unwrap()).unwrap()
}

pub(super) fn submit() -> Command {
    let mut json = serde_json::to_value(spec()).unwrap();
    json["has_bucket"] = true.into();
    let mut spec: StoredSpec = serde_json::from_value(json).unwrap();
    spec.continues = Some(Box::new(record()));
    Command::SubmitJob {
        spec,
        workers: 2,
        request: Default::default(),
    }
}

#[test]
fn continued_job_waits_for_a_download_whenever_no_node_has_its_checkpoint() {
    let submit = submit();
    assert_eq!(submit.since(), ClusterVersion::DURABLE);
    let (mut cluster, id) = (Cluster::for_single_run(7), job("digits-7"));
    cluster.apply(submit).unwrap();
    cluster.apply(register_with_copies("a", 1)).unwrap();
    cluster.check_indexes();
    let continued = cluster.job(&id).unwrap();
    assert!(continued.is_queued() && continued.checkpoints[0].awaits_download());
    assert_eq!(continued.reached(), StepIndex(4));
    assert_eq!(continued.newest_attempt(), Attempt::default());
    assert!(
        cluster
            .unpinned_inputs(continued)
            .contains(&InputKind::Data)
    );
    assert_eq!(shortfalls(&cluster, continued)[0].candidates().count(), 1);
    let stored = Command::CopyKept {
        agent: agent("a", 1),
        job: id.clone(),
        generation: Generation(1),
        step: StepIndex(4),
        folder: "/a".to_owned(),
        is_shared: false,
    };
    cluster.apply(stored).unwrap();
    assert_eq!(cluster.job(&id).unwrap().restore_nodes(), [&node("a")]);
    let loss = crate::command::CopyLoss {
        job: id.clone(),
        generation: Generation(1),
        step: StepIndex(4),
        node: node("a"),
        reason: "it is missing".to_owned(),
    };
    cluster.apply(Command::CopyLost(loss)).unwrap();
    let lost = shortfalls(&cluster, cluster.job(&id).unwrap())[0];
    assert_eq!((lost.sources().count(), lost.candidates().count()), (0, 1));
}

#[test]
fn record_with_a_checkpoint_outside_its_history_is_rejected() {
    let mut record = record();
    record.checkpoints[0].key.generation = Generation(9);
    assert!(decode_record(&encode_record(&record).unwrap()).is_err());
}

#[test]
fn continued_job_takes_over_inputs_but_a_member_no_list_of_data() {
    use convoy_common::accounts::Role;
    use convoy_common::inputs::Digest;

    for (version, role, expected) in [
        (ClusterVersion::BUCKETS, Role::Admin, &[][..]),
        (ClusterVersion::NEWEST, Role::Admin, &InputKind::ALL),
        (ClusterVersion::NEWEST, Role::Member, &InputKind::ALL[..2]),
    ] {
        let mut submit = submit();
        if let Command::SubmitJob { spec, .. } = &mut submit {
            let pins = InputKind::ALL.map(|kind| (kind, Digest([1; 32])));
            spec.continues.as_mut().unwrap().inputs = pins.into();
        }
        let mut cluster = Cluster::default();
        cluster
            .apply(Command::SetClusterVersion { version })
            .unwrap();
        cluster.apply(from_user("one", role, 1, submit)).unwrap();
        let pins = cluster.job(&job("digits-1")).unwrap().pins();
        assert_eq!(Vec::from_iter(pins.into_keys()), expected);
    }
}

#[test]
fn record_with_a_folder_longer_than_any_path_is_rejected() {
    let mut record = record();
    record.checkpoints[0].key.folder = "x".repeat(1 << 20);
    assert!(decode_record(&encode_record(&record).unwrap()).is_err());
}
