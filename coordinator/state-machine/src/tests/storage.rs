//! Tests that no user can fill the queue or the state, and that the state fits into a snapshot.

use std::io::{self, Write};

use convoy_common::accounts::{MAX_USERS, Role};
use convoy_common::ids::JobId;
use convoy_common::limits::{MAX_ID_BYTES, MAX_LABELS, MAX_SPEC_BYTES};
use convoy_common::lost_time::LostTime;
use convoy_common::user_limits::UserLimits;

use super::accounts::{add_user, from_user};
use super::fixtures::*;
use crate::codec::{encoded_bytes, write_snapshot};
use crate::limits::{
    MAX_ADDRESS_BYTES, MAX_ANNOTATION_VALUE_BYTES, MAX_ANNOTATIONS, MAX_BUILD_BYTES, MAX_CLIENTS,
    MAX_ENDED_JOBS, MAX_EVENTS, MAX_LABEL_KEY_BYTES, MAX_LABEL_VALUE_BYTES, MAX_NODES,
    MAX_OPEN_JOBS, MAX_REASON_BYTES, MAX_SNAPSHOT_BYTES,
};
use crate::node::{NodeOffer, WithheldSlots};
use crate::spec::StoredSpec;
use crate::usage_history::{GpuSamples, MAX_DAYS, MAX_JOBS_PER_DAY, UsageEntry};
use crate::version::ClusterVersion;
use crate::{Cluster, Command, CommandResult, Outcome, Rejection};

const ADMIN: &str = "root";
/// The size of an entry of the state without its texts: field names, numbers and ids.
const ENTRY_BYTES: usize = 1 << 10;
/// The largest size of a user's usage on one day, without the user's name.
const USAGE_ENTRY_BYTES: usize = 170;

/// A cluster in which everyone but [`ADMIN`] is a member.
struct Team {
    cluster: Cluster,
    sequence: u64,
}

impl Team {
    fn new() -> Self {
        Self::at_version(ClusterVersion::NEWEST)
    }

    fn at_version(version: ClusterVersion) -> Self {
        Self {
            cluster: Cluster::at_version(version),
            sequence: 0,
        }
    }

    fn apply(&mut self, user: &str, command: Command) -> CommandResult {
        let role = match user {
            ADMIN => Role::Admin,
            _ => Role::Member,
        };
        self.sequence += 1;
        let mut envelope = from_user(user, role, self.sequence, command);
        envelope.unix_ms = Some(self.sequence);
        self.cluster.apply(envelope)
    }

    fn submit(&mut self, user: &str, spec: &StoredSpec) -> Result<JobId, Rejection> {
        let Outcome::Submitted(id) = self.apply(user, submission(spec))? else {
            panic!("no job was submitted");
        };
        Ok(id)
    }

    /// Submits until that is refused.
    fn fill(&mut self, user: &str, spec: &StoredSpec) -> Vec<JobId> {
        std::iter::from_fn(|| self.submit(user, spec).ok()).collect()
    }

    fn cancel(&mut self, user: &str, id: &JobId) {
        let command = Command::CancelJob {
            job: id.clone(),
            reason: "enough".to_owned(),
        };
        self.apply(user, command).unwrap();
    }

    fn submit_and_cancel(&mut self, user: &str, spec: &StoredSpec) -> JobId {
        let id = self.submit(user, spec).unwrap();
        self.cancel(user, &id);
        id
    }
}

/// All jobs with this spec share its text, so thousands of them take little memory.
pub(super) fn spec_of(bytes: usize) -> StoredSpec {
    let mut json = serde_json::to_value(spec()).unwrap();
    json["json"] = "x".repeat(bytes).into();
    serde_json::from_value(json).unwrap()
}

pub(super) fn submission(spec: &StoredSpec) -> Command {
    Command::SubmitJob {
        spec: spec.clone(),
        workers: 1,
        request: Default::default(),
    }
}

fn resume(id: &JobId) -> Command {
    Command::ResumeJob {
        job: id.clone(),
        from_start: None,
        may_move: false,
    }
}

fn pause(id: &JobId, reason: &str) -> Command {
    Command::PauseJob {
        job: id.clone(),
        reason: reason.to_owned(),
    }
}

struct ByteCounter(u64);

impl Write for ByteCounter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn snapshot_bytes(cluster: &Cluster) -> u64 {
    let mut counter = ByteCounter(0);
    write_snapshot(cluster, &mut counter).unwrap();
    counter.0
}

#[test]
fn members_who_submit_without_end_leave_room_for_other_users_and_admins() {
    for spec in [spec(), spec_of(MAX_SPEC_BYTES)] {
        let mut team = Team::new();
        let first = team.fill("first", &spec).len();
        let second = team.fill("second", &spec).len();
        assert!(second >= first / 10, "{first} and {second} jobs");
        team.submit("third", &spec).unwrap();
        for number in 0..20 {
            team.fill(&format!("user-{number}"), &spec);
        }
        assert!(team.fill(ADMIN, &spec).len() >= first / 20);
        team.cluster.check_indexes();
    }
}

#[test]
fn member_at_the_limit_can_add_no_bytes_by_other_commands() {
    let (mut team, large) = (Team::new(), spec_of(MAX_SPEC_BYTES));
    let ended = team.submit_and_cancel("ada", &large);
    let open = team.fill("ada", &large);
    team.fill("ada", &spec_of(MAX_ANNOTATION_VALUE_BYTES / 2));
    let note = "x".repeat(MAX_ANNOTATION_VALUE_BYTES);
    for command in [
        resume(&ended),
        annotate(&open[0], "note", Some(&note)),
        pause(&open[0], &"x".repeat(MAX_REASON_BYTES)),
    ] {
        assert!(team.apply("ada", command).is_err());
    }
    // Accepted jobs can still be managed, and ending some makes room.
    team.apply("ada", pause(&open[0], "later")).unwrap();
    team.apply("ada", resume(&open[0])).unwrap();
    team.cancel("ada", &open[0]);
    team.cancel("ada", &open[1]);
    team.apply("ada", resume(&ended)).unwrap();
    team.cluster.check_indexes();
}

#[test]
fn ended_jobs_of_the_user_who_has_the_most_are_dropped_first() {
    for (spec, count) in [
        (spec(), MAX_ENDED_JOBS + 10),
        (spec_of(MAX_SPEC_BYTES), 1_000),
    ] {
        let mut team = Team::new();
        let others = team.submit_and_cancel("other", &spec);
        let own = Vec::from_iter((0..count).map(|_| team.submit_and_cancel("ada", &spec)));
        assert!(team.cluster.job(&others).is_some());
        assert!(team.cluster.job(&own[0]).is_none());
        assert!(team.cluster.job(&own[count - 1]).is_some());
        team.cluster.check_indexes();
    }
}

#[test]
fn annotations_of_ended_jobs_count_towards_their_bytes() {
    let (mut team, large) = (Team::new(), spec_of(MAX_SPEC_BYTES));
    let ended = Vec::from_iter((0..1_000).map(|_| team.submit_and_cancel("ada", &large)));
    let before = team.cluster.job_count();
    let note = "x".repeat(MAX_ANNOTATION_VALUE_BYTES);
    for id in ended.iter().rev().take(8) {
        for key in 0..MAX_ANNOTATIONS {
            let command = annotate(id, &key.to_string(), Some(&note));
            team.apply("ada", command).unwrap();
        }
    }
    assert!(team.cluster.job_count() < before);
}

fn set_limits(user: Option<&str>, max_jobs: Option<u32>, max_stored_bytes: Option<u64>) -> Command {
    Command::SetLimits {
        user: user.map(|name| name.to_owned().try_into().unwrap()),
        limits: Some(UserLimits {
            max_jobs,
            max_stored_bytes,
            ..UserLimits::default()
        }),
    }
}

#[test]
fn tighter_limits_refuse_new_jobs_and_leave_the_accepted_ones() {
    let mut team = Team::new();
    team.apply(ADMIN, add_user()).unwrap();
    let accepted = Vec::from_iter((0..3).map(|_| team.submit("one", &spec()).unwrap()));
    team.apply(ADMIN, set_limits(None, Some(2), None)).unwrap();
    assert_eq!(
        team.submit("one", &spec()).unwrap_err().to_string(),
        "too many unfinished jobs: the owner has 3, and may have 2; wait for jobs to end, cancel \
         some, or ask an admin to run `convoy limit set`"
    );
    assert_eq!(team.fill("other", &spec()).len(), 2);
    team.apply("one", pause(&accepted[0], "later")).unwrap();
    team.apply("one", resume(&accepted[0])).unwrap();
    assert_eq!(team.cluster.open_job_count(), 5);

    let own_limits = set_limits(Some("one"), Some(0), Some(1_000_000));
    team.apply(ADMIN, own_limits).unwrap();
    assert_eq!(team.fill("one", &spec_of(300_000)).len(), 3);
}

#[test]
fn record_of_a_continued_job_counts_towards_its_bytes() {
    let mut team = Team::new();
    let limits = set_limits(None, None, Some(100_000));
    team.apply(ADMIN, limits).unwrap();
    let mut continued = super::continuations::submit();
    team.apply("ada", continued.clone()).unwrap();
    if let Command::SubmitJob { spec, .. } = &mut continued {
        let record = spec.continues.as_mut().unwrap();
        record.checkpoints[0].slices = vec![slice(0, 5).slice; 2_000];
    }
    let refused = team.apply("ada", continued);
    assert!(matches!(refused, Err(Rejection::Storage(_))), "{refused:?}");
}

#[test]
fn upgrade_keeps_the_jobs_of_a_member_above_the_limit() {
    let (mut team, large) = (
        Team::at_version(ClusterVersion::LIMITS),
        spec_of(MAX_SPEC_BYTES),
    );
    for _ in 0..400 {
        team.submit("ada", &large).unwrap();
    }
    assert!(team.apply(ADMIN, set_limits(None, Some(1), None)).is_err());
    let version = ClusterVersion::STORAGE_LIMITS;
    let upgrade = Command::SetClusterVersion { version };
    team.apply(ADMIN, upgrade).unwrap();
    assert_eq!(team.cluster.open_job_count(), 400);
    assert!(team.submit("ada", &spec()).is_err());
    team.submit("other", &large).unwrap();
    team.cluster.check_indexes();
}

#[test]
fn interrupted_job_of_an_owner_above_the_share_continues_before_any_other() {
    let mut team = Team::new();
    team.cluster.apply(register("a", 1, 2)).unwrap();
    let jobs = team.fill(ADMIN, &spec_of(MAX_SPEC_BYTES));
    let starting = |team: &Team| {
        let commands = plan(&team.cluster).commands;
        Vec::from_iter(commands.iter().filter_map(Command::job).cloned())
    };
    assert_eq!(starting(&team), jobs[..2]);

    let place = place_workers(&jobs[5], &[("a", 0)]);
    team.cluster.apply(place).unwrap();
    team.apply(ADMIN, pause(&jobs[5], "later")).unwrap();
    let exit = worker_exited(worker(&jobs[5], 0, 1));
    team.cluster.apply(exit).unwrap();
    assert!(starting(&team).is_empty());
    let reason = status_message(&team.cluster, &jobs[0]);
    assert!(reason.contains("coordinators' storage"), "{reason}");

    team.apply(ADMIN, resume(&jobs[5])).unwrap();
    assert_eq!(starting(&team), jobs[5..6]);
    team.cancel(ADMIN, &jobs[5]);
    assert_eq!(starting(&team), jobs[..2]);
}

#[test]
fn long_job_that_has_just_ended_is_not_the_next_to_be_dropped() {
    let (mut team, large) = (Team::new(), spec_of(MAX_SPEC_BYTES));
    let long = team.submit("ada", &large).unwrap();
    for _ in 0..1_000 {
        team.submit_and_cancel("ada", &large);
    }
    team.cancel("ada", &long);
    team.submit_and_cancel("ada", &large);
    assert!(team.cluster.job(&long).is_some());
    team.cluster.check_indexes();
}

#[test]
fn results_of_a_job_are_measured_once_its_workers_have_ended() {
    let mut scenario = Scenario::training();
    let version = ClusterVersion::STORAGE_LIMITS;
    scenario.apply_ok(Command::SetClusterVersion { version });
    let before = scenario.job().stored_bytes as usize;
    scenario.apply_ok(pause(&scenario.id, &"x".repeat(MAX_REASON_BYTES)));
    // The workers end with their agent, by a command that names no job.
    scenario.apply_ok(register("a", 2, 2));
    assert!(scenario.job().stored_bytes as usize > before + MAX_REASON_BYTES);
    scenario.cluster.check_indexes();
}

/// The size of a node with all texts at their limits.
fn largest_node_bytes() -> u64 {
    let (name, reason) = ("n".repeat(MAX_ID_BYTES), "x".repeat(MAX_REASON_BYTES));
    let label = |number: usize| {
        let key = format!("{number:0width$}", width = MAX_LABEL_KEY_BYTES);
        (key, "x".repeat(MAX_LABEL_VALUE_BYTES))
    };
    let offer = NodeOffer {
        advertised_host: "x".repeat(MAX_ADDRESS_BYTES),
        copies_address: "x".repeat(MAX_ADDRESS_BYTES),
        build: "x".repeat(MAX_BUILD_BYTES),
        labels: (0..MAX_LABELS).map(label).collect(),
        withheld: WithheldSlots::new(1, reason.clone()),
        ..offer(2)
    };
    let agent = agent(&name, 1);
    let mut cluster = Cluster::at_version(ClusterVersion::NEWEST);
    for command in [
        Command::RegisterNode {
            agent: agent.clone(),
            offer,
        },
        Command::RecordNodeFault {
            agent: agent.clone(),
            fault: Some(reason.clone()),
        },
        Command::DrainNode {
            node: node(&name),
            reason: Some(reason.clone()),
        },
        Command::AgentLeaves {
            agent: agent.clone(),
            reason: reason.clone(),
        },
        Command::NodeLost { agent, reason },
    ] {
        cluster.apply(command).unwrap();
    }
    let bytes = encoded_bytes(cluster.node(&node(&name)).unwrap());
    assert!(bytes > 5 * MAX_REASON_BYTES as u64, "a text is missing");
    // The rest is for its id, its retired agents and its slow jobs.
    bytes + ENTRY_BYTES as u64
}

/// The jobs are real. The other parts would take gigabytes of memory, so each counts as its largest
/// entry times the limit on entries.
#[test]
fn largest_admissible_state_fits_into_a_snapshot() {
    /// For the reports of the jobs that hold slots, which are measured when their workers end.
    const RUNNING_JOBS_BYTES: u64 = 256 << 20;

    let (mut team, large) = (Team::new(), spec_of(MAX_SPEC_BYTES));
    for _ in 0..MAX_SNAPSHOT_BYTES / MAX_SPEC_BYTES as u64 {
        team.submit_and_cancel(ADMIN, &large);
    }
    team.fill(ADMIN, &large);
    team.fill(ADMIN, &spec_of(MAX_REASON_BYTES));
    let jobs = snapshot_bytes(&team.cluster);
    let nodes = MAX_NODES as u64 * largest_node_bytes();
    // An event, or the answer to a client, holds at most one reason.
    let events_and_answers = (MAX_EVENTS + MAX_CLIENTS) * (MAX_REASON_BYTES + ENTRY_BYTES);
    let usage_per_day =
        MAX_USERS * (MAX_ID_BYTES + USAGE_ENTRY_BYTES) + MAX_JOBS_PER_DAY * ENTRY_BYTES / 2;
    // Accounts, quotas and limits; the meters, long waits and short pause reasons of jobs.
    let small_entries = (MAX_USERS + MAX_OPEN_JOBS) * ENTRY_BYTES;
    let others = (events_and_answers + MAX_DAYS * usage_per_day + small_entries) as u64;
    assert!(
        jobs + nodes + others + RUNNING_JOBS_BYTES < MAX_SNAPSHOT_BYTES,
        "{jobs} bytes of jobs, {nodes} of nodes and {others} of other parts"
    );
}

#[test]
fn usage_of_a_user_on_one_day_stays_within_its_allowance() {
    let largest = UsageEntry {
        user: None,
        job: None,
        slot_ms: u64::MAX,
        gpus: GpuSamples {
            count: u64::MAX,
            percent_sum: u64::MAX,
        },
        lost: LostTime::from_fn(|_| u64::MAX),
    };
    assert!(encoded_bytes(&largest) <= USAGE_ENTRY_BYTES as u64);
}
