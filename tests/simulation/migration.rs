//! A coordinator migrates the journal of an earlier release, and loses power at each write in turn.

use std::sync::Arc;

use convoy_common::ids::JobId;
use convoy_common::spec::JobSpec;
use convoy_consensus::{Output, ProposalId, Replica};
use convoy_coordinator::Timings;
use convoy_coordinator::simulation::Coordinator;
use convoy_journal::SimulatedDisk;
use convoy_state_machine::spec::StoredSpec;
use convoy_state_machine::time::MonotonicTime;
use convoy_state_machine::version::ClusterVersion;
use convoy_state_machine::{Cluster, Command, codec};

use crate::command_nodes::coordinator::{ID, config};

const SPEC: &str = "name = 'old'\npython.script = 'a.py'\ncheckpoints.folder = 'c'\n\
                    training = { epochs = 1, global_batch = 4 }";

/// Far more than an election, a migration and a snapshot take.
const ROUNDS: usize = 20;

/// A disk whose journal has a paused job at cluster version 8.
fn disk_of_version_8(seed: u64) -> SimulatedDisk {
    let spec = StoredSpec::new(&JobSpec::parse(SPEC, "old.toml").unwrap()).unwrap();
    let commands = [
        Command::SetClusterVersion {
            version: ClusterVersion(8),
        },
        Command::SubmitJob {
            spec,
            workers: 1,
            request: Default::default(),
        },
        Command::PauseJob {
            job: JobId::try_from("old-1".to_owned()).unwrap(),
            reason: "for the upgrade".to_owned(),
        },
    ];
    let disk = SimulatedDisk::new(seed);
    let (mut replica, _) = Replica::create(Arc::new(disk.clone()), config(), &[ID]).unwrap();
    let advance = |replica: &mut Replica<SimulatedDisk>| {
        replica
            .advance(&mut |_, _| {}, &mut Output::default())
            .unwrap();
    };
    advance(&mut replica);
    replica.campaign();
    advance(&mut replica);
    for (id, command) in (1..).zip(commands) {
        replica.propose(
            ProposalId(id),
            codec::encode_command(&command.into()).unwrap(),
        );
        advance(&mut replica);
    }
    disk.crash()
}

fn open(disk: &SimulatedDisk) -> Option<Coordinator<SimulatedDisk>> {
    let (replica, startup) = Replica::open(Arc::new(disk.clone()), config()).ok()?;
    Coordinator::new(replica, &startup, Timings::default()).ok()
}

/// Runs a coordinator until it is idle. Returns `None` if the disk fails before.
fn run(disk: &SimulatedDisk) -> Option<Cluster> {
    let (mut coordinator, now) = (open(disk)?, MonotonicTime::default());
    // The replica learns the membership in its first round.
    coordinator.advance(&mut |_, _| {}, now).ok()?;
    coordinator.replica().campaign();
    for _ in 0..ROUNDS {
        coordinator.advance(&mut |_, _| {}, now).ok()?;
        if let Some(snapshot) = coordinator.start_snapshot() {
            coordinator.finish_snapshot(snapshot).ok()?.ok()?;
        }
    }
    Some(coordinator.cluster().clone())
}

#[test]
fn migration_that_is_interrupted_at_any_write_loses_nothing_and_ends_in_a_snapshot() {
    let undisturbed = run(&disk_of_version_8(0)).unwrap();
    assert!(undisturbed.jobs().next().unwrap().paused.is_some());
    for changes in 0.. {
        let disk = disk_of_version_8(changes);
        disk.crash_after(Some(changes));
        run(&disk);
        let was_interrupted = disk.has_crashed();

        let disk = disk.crash();
        let migrated = run(&disk).unwrap();
        assert!(
            migrated.jobs().eq(undisturbed.jobs()),
            "after {changes} writes"
        );
        // Before its first round, a coordinator has only the state of its snapshot.
        let restarted = open(&disk.crash()).unwrap();
        assert_eq!(restarted.cluster().version(), ClusterVersion::NEWEST);
        assert!(restarted.cluster().jobs().eq(undisturbed.jobs()));
        if !was_interrupted {
            assert!(changes > 0);
            break;
        }
    }
}
