use convoy_toml_files::scenario::Scenario;

use super::*;

/// Three nodes with one worker each; the last worker is still joining. Coordinator 2 leads and 3 is
/// inactive.
fn test_snapshot() -> ClusterSnapshot {
    let worker = |worker_id: u32, state: &str| v1::WorkerView {
        worker_id,
        incarnation: 10 + u64::from(worker_id),
        node_id: format!("n{worker_id}"),
        pid: 100 + worker_id,
        rank: worker_id,
        state: state.to_owned(),
        ..Default::default()
    };
    let member = |id: u64, is_active| v1::CoordinatorMember {
        id,
        address: format!("http://10.0.0.{id}:7700"),
        progress: Some(v1::MemberProgress {
            is_active,
            ..Default::default()
        }),
        ..Default::default()
    };
    let node = |number: u32| v1::NodeView {
        node_id: format!("n{number}"),
        ..Default::default()
    };
    ClusterSnapshot {
        job: v1::JobView {
            job_id: "job-1".to_owned(),
            generation: 1,
            workers: vec![
                worker(0, "training"),
                worker(1, "training"),
                worker(2, "attached"),
            ],
            ..Default::default()
        },
        nodes: (0..3).map(node).collect(),
        coordinators: v1::StatusReply {
            leader: Some(2),
            members: vec![member(1, true), member(2, true), member(3, false)],
            ..Default::default()
        },
        drained: Vec::new(),
        has_urgent_job: false,
        is_local: true,
        partitionable: Vec::new(),
        newest_event: 0,
    }
}

fn fault(text: &str) -> FaultSpec {
    let text = format!("name = \"x\"\n[[fault]]\nat_s = 1\n{text}");
    Scenario::parse(&text, "x.toml").unwrap().fault.remove(0)
}

/// Asserts the set of subjects that the fault selects over many random draws.
#[track_caller]
fn assert_targets(text: &str, expected: &[&str]) {
    let snapshot = test_snapshot();
    let resolved = (0..20).flat_map(|draw| resolve_targets(&fault(text), draw, &snapshot).unwrap());
    let subjects: BTreeSet<_> = resolved
        .map(|resolved| {
            resolved
                .subject
                .map_or_else(String::new, |subject| subject.to_string())
        })
        .collect();
    assert_eq!(subjects.into_iter().collect::<Vec<_>>(), expected);
}

#[track_caller]
fn assert_postponed(snapshot: &ClusterSnapshot, text: &str, expected: &str) {
    assert_eq!(
        resolve_targets(&fault(text), 0, snapshot).unwrap_err(),
        expected
    );
}

#[test]
fn targets_are_found_by_their_role() {
    assert_targets("action = \"kill\"", &["worker 0", "worker 1"]);
    assert_targets("action = \"kill\"\nrank = 1", &["worker 1"]);
    assert_targets("action = \"kill\"\ntarget = \"newcomer\"", &["worker 2"]);
    assert_targets(
        "action = \"kill\"\ntarget = \"all_workers\"",
        &["worker 0", "worker 1", "worker 2"],
    );
    assert_targets("action = \"kill\"\ntarget = \"node\"", &["n0", "n1", "n2"]);
    assert_targets(
        "action = \"kill\"\ntarget = \"node\"\nnode = \"n2\"",
        &["n2"],
    );
    assert_targets("action = \"kill\"\ntarget = \"leader\"", &["coordinator 2"]);
    assert_targets(
        "action = \"kill\"\ntarget = \"follower\"",
        &["coordinator 1"],
    );
}

#[test]
fn spare_is_targeted_as_a_member_and_not_as_a_newcomer() {
    let mut snapshot = test_snapshot();
    snapshot.job.workers[2].state = "spare".to_owned();
    let targets = resolve_targets(&fault("action = \"kill\"\nrank = 2"), 0, &snapshot);
    assert_eq!(targets.unwrap()[0].subject, Some(Subject::Worker(2)));
    assert_postponed(
        &snapshot,
        "action = \"kill\"\ntarget = \"newcomer\"",
        "there is no worker that is preparing to join",
    );
}

#[test]
fn node_fault_with_a_worker_target_selects_the_workers_node() {
    assert_targets("action = \"drain\"\nfor_s = 1\nrank = 1", &["n1"]);
    assert_targets(
        "action = \"partition\"\nfor_s = 2\ntarget = \"newcomer\"",
        &["n2"],
    );
}

#[test]
fn fault_is_postponed_until_it_has_a_target() {
    let mut snapshot = test_snapshot();
    assert_postponed(
        &snapshot,
        "action = \"damage_checkpoint\"",
        "there is no checkpoint",
    );
    snapshot.job.workers.truncate(2);
    let kill_joiner = "action = \"kill\"\ntarget = \"newcomer\"";
    assert_postponed(
        &snapshot,
        kill_joiner,
        "there is no worker that is preparing to join",
    );
    snapshot.job.workers.clear();
    assert_postponed(
        &snapshot,
        "action = \"kill\"",
        "there is no worker that is training",
    );
    snapshot.coordinators.leader = None;
    let leader = "action = \"kill\"\ntarget = \"leader\"";
    assert_postponed(&snapshot, leader, "there is no known leader");
}

#[test]
fn commands_carry_the_faults_duration_and_parameters() {
    let command = |text: &str| {
        resolve_targets(&fault(text), 0, &test_snapshot())
            .unwrap()
            .remove(0)
            .command
    };
    let n0 = || NodeId::try_from("n0".to_owned()).unwrap();
    let slow = v1::Links {
        peers: v1::LinkPeers::Workers.into(),
        for_ms: 2_500,
        condition: Some(Condition::Slow(v1::Slow {
            delay_ms: 20,
            bytes_per_s: 0,
        })),
    };
    assert_eq!(
        command("action = \"slow\"\nrank = 0\nfor_s = 2.5\ndelay_ms = 20\nlinks = \"workers\""),
        FaultCommand::Node(n0(), NodeFault::Links(slow))
    );
    let full = v1::FillDisk {
        job_id: "job-1".to_owned(),
        for_ms: 1_000,
        leave_bytes: 3 << 20,
    };
    assert_eq!(
        command("action = \"fill_disk\"\nrank = 0\nfor_s = 1\nleave_mib = 3"),
        FaultCommand::Node(n0(), NodeFault::FillDisk(full))
    );
}

#[test]
fn full_partition_cuts_the_link_and_partial_one_uses_the_agent() {
    let n0 = NodeId::try_from("n0".to_owned()).unwrap();
    let snapshot = ClusterSnapshot {
        partitionable: vec![n0.clone()],
        ..test_snapshot()
    };
    let command = |extra: &str| {
        let text = format!("action = \"partition\"\nrank = 0\nfor_s = 1\n{extra}");
        resolve_targets(&fault(&text), 0, &snapshot)
            .unwrap()
            .remove(0)
            .command
    };
    assert_eq!(command(""), FaultCommand::CutLink(n0));
    let partial = command("links = \"workers\"");
    assert!(
        matches!(partial, FaultCommand::Node(_, NodeFault::Links(_))),
        "{partial:?}"
    );
}

#[test]
fn node_is_added_by_starting_one_or_by_ending_a_drain() {
    let mut snapshot = test_snapshot();
    let add = fault("action = \"add\"");
    assert_eq!(
        resolve_targets(&add, 0, &snapshot).unwrap()[0].command,
        FaultCommand::StartNode
    );
    snapshot.is_local = false;
    assert!(
        resolve_targets(&add, 0, &snapshot)
            .unwrap_err()
            .contains("no node to add")
    );
    let n1 = NodeId::try_from("n1".to_owned()).unwrap();
    snapshot.drained.push(n1.clone());
    assert_eq!(
        resolve_targets(&add, 0, &snapshot).unwrap()[0].command,
        FaultCommand::EndDrain(n1)
    );
}

#[test]
fn externally_drained_nodes_are_left_alone() {
    let mut snapshot = test_snapshot();
    snapshot.is_local = false;
    snapshot.nodes[1].drains = Some("new disks".to_owned());
    resolve_targets(&fault("action = \"add\""), 0, &snapshot).unwrap_err();
    let drain = fault("action = \"drain\"\nfor_s = 1\ntarget = \"node\"");
    for draw in 0..20 {
        let command = resolve_targets(&drain, draw, &snapshot)
            .unwrap()
            .remove(0)
            .command;
        assert!(matches!(command, FaultCommand::Drain(node) if node.as_str() != "n1"));
    }
    let drain_rank = "action = \"drain\"\nfor_s = 1\nrank = 1";
    assert_postponed(&snapshot, drain_rank, "n1 is already draining");
}

#[test]
fn transfer_nodes_come_from_the_staging_status() {
    let job = |source: Option<&str>| v1::JobView {
        staging: Some(v1::StagingView {
            node_id: "a".to_owned(),
            nodes: 1,
            status: Some(v1::StagingStatus {
                source_node_id: source.map(str::to_owned),
                ..Default::default()
            }),
        }),
        ..Default::default()
    };
    assert_eq!(
        transfer_nodes(&job(Some("b"))),
        Ok(("b".to_owned(), "a".to_owned()))
    );
    assert!(transfer_nodes(&job(None)).is_err());
}

#[test]
fn outage_of_a_bucket_hits_all_nodes_and_throttling_a_worker_or_a_node() {
    let outage = "action = \"bucket_outage\"\nfor_s = 1";
    let targets = resolve_targets(&fault(outage), 0, &test_snapshot()).unwrap();
    assert_eq!(targets.len(), 3);
    let throttle = "action = \"throttle\"\nfor_s = 1\npercent = 20";
    assert_targets(throttle, &["worker 0", "worker 1"]);
    assert_targets(
        &format!("{throttle}\ntarget = \"node\""),
        &["n0", "n1", "n2"],
    );
}

#[test]
fn agent_of_an_existing_cluster_sees_a_spot_notice_only_if_it_is_configured_to() {
    let is_seen = |is_local| {
        let snapshot = ClusterSnapshot {
            is_local,
            ..test_snapshot()
        };
        let notice = fault("action = \"spot_notice\"\nfor_s = 1");
        let target = resolve_targets(&notice, 0, &snapshot).unwrap().remove(0);
        assert!(target.killed_subject().is_some());
        let FaultCommand::Node(_, NodeFault::SpotNotice(notice)) = target.command else {
            panic!("{target:?}");
        };
        notice.is_seen
    };
    assert_eq!([is_seen(true), is_seen(false)], [Some(true), None]);
}
