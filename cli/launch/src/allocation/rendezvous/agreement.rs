//! Checks that the nodes which met at a rendezvous can train the job together.

use crate::allocation::launch_config::LaunchConfig;
use crate::allocation::roster::{COPY_HINT, Hello, Roster};
use convoy_common::diagnostic::{Code, Diagnostic};

/// Fails if a node has a problem of its own, or has another spec or other data than the host.
pub(super) fn check_hellos(own_hello: &Hello, hellos: &[Hello]) -> Result<(), Diagnostic> {
    // A problem that all nodes have is not about any one host.
    let problem = match hellos
        .iter()
        .all(|hello| hello.problem == own_hello.problem)
    {
        true => own_hello.problem.clone(),
        false => hellos.iter().find_map(Hello::problem_on_host),
    };
    let mismatch = || hellos.iter().find_map(|hello| own_hello.mismatch(hello));
    problem.or_else(mismatch).map_or(Ok(()), Err)
}

/// Fails if the nodes of a new run have different code, or if the nodes have too few slots.
pub(super) fn check_roster(
    launch: &LaunchConfig,
    own_hello: &Hello,
    hellos: &[Hello],
    roster: &Roster,
) -> Result<(), Diagnostic> {
    let other_code = hellos
        .iter()
        .find(|hello| hello.code_hash != own_hello.code_hash);
    // A resumed run has its own copy of the code.
    if let Some(other) = other_code.filter(|_| !roster.is_resume()) {
        let headline = format!(
            "the Python or YAML files in the script's folder differ between the nodes {} and {}",
            other.host, own_hello.host
        );
        return Err(Diagnostic::error(Code::CHANGED_CODE, headline).hint(COPY_HINT));
    }
    if roster.slots == 0 && own_hello.slots_per_worker > 1 {
        let slots = own_hello.slots_per_worker;
        let headline = format!("no node has the {slots} slots (GPUs) that one worker needs");
        let hint = "give each task more GPUs, or lower training.gpus_per_worker";
        return Err(Diagnostic::error(Code::TOO_FEW_SLOTS, headline).hint(hint));
    }
    // While more nodes may join, the job can wait for their slots.
    if roster.slots < own_hello.min_slots && hellos.len() >= launch.nodes.max as usize {
        let headline = format!(
            "the nodes have slots for only {} of the job's workers, but elastic.min_workers = {}",
            roster.slots, own_hello.min_slots
        );
        let hint = "add GPUs or tasks, or lower that setting";
        return Err(Diagnostic::error(Code::TOO_FEW_SLOTS, headline).hint(hint));
    }
    Ok(())
}
