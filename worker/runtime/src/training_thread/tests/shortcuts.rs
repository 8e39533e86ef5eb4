//! Tests of groups whose members know only their own peers. In a group of five, ranks 1 and 3 are
//! not connected.

use convoy_membership::StateSource;

use super::job::{Job, Worker, join_all};
use super::{Rank, baseline, finished_job};

#[test]
fn joiner_and_replacement_get_the_state_although_not_all_members_know_them() {
    let mut job = Job::new();
    let mut workers: Vec<Worker> = (0..5).map(|id| job.worker(id)).collect();
    job.prepare(&mut workers[..4]);
    let planned = job.plan(&mut workers, &[0, 4, 1, 2, 3]);
    workers.iter().for_each(|one| one.arm_switch(planned));
    job.start_training(&mut workers[..4]);
    assert_eq!(job.finish(&mut workers), baseline());
    job.record_switch(planned);
    std::mem::replace(&mut workers[3], job.worker(3)).kill();
    assert_eq!(job.prepare(&mut workers).receivers, [Rank(3)]);
}

#[test]
fn second_reader_of_a_checkpoint_gets_its_slices_from_the_first() {
    let (mut job, mut workers, _) = finished_job();
    let checkpoint = job.checkpoints(&workers).remove(0);
    workers.extend([job.worker(3), job.worker_with_own_folder(4)]);
    let digests = [0, 4].map(|source| {
        let states = job.stop(&mut workers);
        let (source, checkpoint) = (Rank(source), checkpoint.clone());
        let mut groups = job.groups(
            &workers,
            &states,
            StateSource::Checkpoint { source, checkpoint },
        );
        if let StateSource::Checkpoint { checkpoint, .. } = &mut groups[4].start.state {
            checkpoint.folder.push("missing");
        }
        join_all(&mut workers, groups)
    });
    assert_eq!(digests[0], digests[1]);
}
