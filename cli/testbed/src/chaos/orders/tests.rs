use convoy_common::scenario::Scenario;

use super::*;

/// Three nodes with a worker each, of which the last gets ready to join; coordinator 2 leads, and 3 is not heard.
fn known() -> Known {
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
    Known {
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
        is_own: true,
        linked: Vec::new(),
    }
}

fn fault(text: &str) -> FaultSpec {
    let text = format!("name = \"x\"\n[[fault]]\nat_s = 1\n{text}");
    Scenario::parse(&text, "x.toml").unwrap().fault.remove(0)
}

/// Whom the fault hits, whatever chance says.
#[track_caller]
fn hits(text: &str, expected: &[&str]) {
    let known = known();
    let hit = (0..20).flat_map(|draw| orders(&fault(text), draw, &known).unwrap());
    let subjects: BTreeSet<_> = hit
        .map(|hit| {
            hit.subject
                .map_or_else(String::new, |subject| subject.to_string())
        })
        .collect();
    assert_eq!(subjects.into_iter().collect::<Vec<_>>(), expected);
}

#[track_caller]
fn waits(known: &Known, text: &str, expected: &str) {
    assert_eq!(orders(&fault(text), 0, known).unwrap_err(), expected);
}

#[test]
fn targets_are_found_by_their_role() {
    hits("action = \"kill\"", &["worker 0", "worker 1"]);
    hits("action = \"kill\"\nrank = 1", &["worker 1"]);
    hits("action = \"kill\"\ntarget = \"newcomer\"", &["worker 2"]);
    hits(
        "action = \"kill\"\ntarget = \"all_workers\"",
        &["worker 0", "worker 1", "worker 2"],
    );
    hits("action = \"kill\"\ntarget = \"node\"", &["n0", "n1", "n2"]);
    hits(
        "action = \"kill\"\ntarget = \"node\"\nnode = \"n2\"",
        &["n2"],
    );
    hits("action = \"kill\"\ntarget = \"leader\"", &["coordinator 2"]);
    hits(
        "action = \"kill\"\ntarget = \"follower\"",
        &["coordinator 1"],
    );
}

#[test]
fn what_happens_to_a_node_happens_where_the_worker_runs() {
    hits("action = \"drain\"\nfor_s = 1\nrank = 1", &["n1"]);
    hits(
        "action = \"partition\"\nfor_s = 2\ntarget = \"newcomer\"",
        &["n2"],
    );
}

#[test]
fn fault_waits_for_what_it_needs() {
    let mut known = known();
    waits(
        &known,
        "action = \"damage_checkpoint\"",
        "there is no checkpoint",
    );
    known.job.workers.truncate(2);
    let newcomer = "action = \"kill\"\ntarget = \"newcomer\"";
    waits(
        &known,
        newcomer,
        "there is no worker that gets ready to join",
    );
    known.job.workers.clear();
    waits(
        &known,
        "action = \"kill\"",
        "there is no worker that trains",
    );
    known.coordinators.leader = None;
    let leader = "action = \"kill\"\ntarget = \"leader\"";
    waits(&known, leader, "there is no leader that is known");
}

#[test]
fn faults_carry_their_times_and_numbers() {
    let order = |text: &str| orders(&fault(text), 0, &known()).unwrap().remove(0).order;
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
        order("action = \"slow\"\nrank = 0\nfor_s = 2.5\ndelay_ms = 20\nlinks = \"workers\""),
        Order::Node(n0(), NodeFault::Links(slow))
    );
    let full = v1::FillDisk {
        job_id: "job-1".to_owned(),
        for_ms: 1_000,
        leave_bytes: 3 << 20,
    };
    assert_eq!(
        order("action = \"fill_disk\"\nrank = 0\nfor_s = 1\nleave_mib = 3"),
        Order::Node(n0(), NodeFault::FillDisk(full))
    );
}

#[test]
fn node_with_a_link_of_its_own_is_cut_off_there_and_from_some_by_its_agent() {
    let n0 = NodeId::try_from("n0".to_owned()).unwrap();
    let known = Known {
        linked: vec![n0.clone()],
        ..known()
    };
    let order = |more: &str| {
        let text = format!("action = \"partition\"\nrank = 0\nfor_s = 1\n{more}");
        orders(&fault(&text), 0, &known).unwrap().remove(0).order
    };
    assert_eq!(order(""), Order::CutLink(n0));
    let some = order("links = \"workers\"");
    assert!(
        matches!(some, Order::Node(_, NodeFault::Links(_))),
        "{some:?}"
    );
}

#[test]
fn node_is_added_by_starting_one_or_by_ending_a_drain() {
    let mut known = known();
    let add = fault("action = \"add\"");
    assert_eq!(orders(&add, 0, &known).unwrap()[0].order, Order::StartNode);
    known.is_own = false;
    assert!(
        orders(&add, 0, &known)
            .unwrap_err()
            .contains("drains no node")
    );
    let n1 = NodeId::try_from("n1".to_owned()).unwrap();
    known.drained.push(n1.clone());
    assert_eq!(
        orders(&add, 0, &known).unwrap()[0].order,
        Order::EndDrain(n1)
    );
}

#[test]
fn nodes_that_somebody_else_drains_are_left_alone() {
    let mut known = known();
    known.is_own = false;
    known.nodes[1].drains = Some("new disks".to_owned());
    orders(&fault("action = \"add\""), 0, &known).unwrap_err();
    let drain = fault("action = \"drain\"\nfor_s = 1\ntarget = \"node\"");
    for draw in 0..20 {
        let order = orders(&drain, draw, &known).unwrap().remove(0).order;
        assert!(matches!(order, Order::Drain(node) if node.as_str() != "n1"));
    }
    let of_rank = "action = \"drain\"\nfor_s = 1\nrank = 1";
    waits(&known, of_rank, "n1 drains already");
}

#[test]
fn both_nodes_of_a_transfer_are_taken_from_the_staging() {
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
        transfer(&job(Some("b"))),
        Ok(("b".to_owned(), "a".to_owned()))
    );
    assert!(transfer(&job(None)).is_err());
}
