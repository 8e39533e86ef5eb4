//! Tests that a client's command is applied only once, however often it is retried.

use super::fixtures::*;
use crate::command::{Command, Outcome};
use crate::job::PhaseName;
use crate::limits::{MAX_CLIENT_ID_BYTES, MAX_CLIENTS};
use crate::text::TextField;
use crate::{Cluster, Rejection};

#[test]
fn repeated_submission_gives_the_same_job() {
    let mut scenario = Scenario::submitted();
    assert_eq!(
        scenario.apply_ok(submit(1, 2)),
        Outcome::Submitted(job("digits-1"))
    );
    assert_eq!(scenario.cluster.job_count(), 1);
    assert_eq!(
        scenario.apply_ok(submit(2, 2)),
        Outcome::Submitted(job("digits-2"))
    );
}

#[test]
fn retry_gets_the_original_result_even_after_the_state_changed() {
    let mut scenario = Scenario::submitted();
    let annotation = annotate(&scenario.id, "a", Some("1")).from_client("tool", 7);
    assert_eq!(scenario.apply_ok(annotation.clone()), Outcome::Done);
    scenario.apply_ok(annotate(&scenario.id, "a", Some("2")));
    assert_eq!(scenario.apply_ok(annotation), Outcome::Done);
    assert_eq!(scenario.job().annotations["a"], "2", "it did not run again");
}

#[test]
fn retry_of_a_rejected_command_is_rejected_even_if_now_valid() {
    let mut scenario = Scenario::submitted();
    let id = scenario.id.clone();
    let invalid_placement = Command::PlaceWorkers {
        job: id.clone(),
        slots: Vec::new(),
    };
    let rejection = Rejection::WrongSlotCount {
        job: id.clone(),
        given: 0,
        wanted: 2,
    };
    let early = invalid_placement.from_client("tool", 1);
    scenario.assert_rejected(early, &rejection);
    let later = place_workers(&id, &[("a", 0), ("a", 1)]);
    scenario.assert_rejected(later.clone().from_client("tool", 1), &rejection);
    scenario.apply_ok(later.from_client("tool", 2));
}

#[test]
fn stale_sequence_number_is_rejected() {
    let mut scenario = Scenario::submitted();
    scenario.apply_ok(submit(5, 2));
    let stale = Rejection::StaleSequence {
        client_id: "cli".to_owned(),
        given: 4,
        newest: 5,
    };
    assert!(stale.is_stale());
    scenario.assert_rejected(submit(4, 2), &stale);
    scenario.apply_ok(submit(9, 2));
}

#[test]
fn clients_have_independent_sequence_numbers() {
    let mut scenario = Scenario::submitted();
    let cancel = |sequence| {
        let command = Command::CancelJob {
            job: job("digits-1"),
            reason: "no more".to_owned(),
        };
        command.from_client("other", sequence)
    };
    assert_eq!(scenario.apply_ok(cancel(1)), Outcome::Done);
    assert_eq!(scenario.apply_ok(cancel(2)), Outcome::Unchanged);
    assert_eq!(scenario.apply_ok(cancel(1 + 1)), Outcome::Unchanged);
    assert_eq!(scenario.job().phase.name(), PhaseName::Cancelled);
    assert_eq!(
        scenario.apply_ok(submit(1, 2)),
        Outcome::Submitted(job("digits-1"))
    );
}

#[test]
fn empty_or_overlong_client_id_is_rejected_and_not_stored() {
    let mut scenario = Scenario::submitted();
    for bytes in [0, MAX_CLIENT_ID_BYTES + 1] {
        let command = annotate(&scenario.id, "a", None).from_client("x".repeat(bytes), 1);
        let rejection = Rejection::TextLength {
            field: TextField::ClientId,
            bytes,
            min: 1,
            max: MAX_CLIENT_ID_BYTES,
        };
        scenario.assert_rejected(command, &rejection);
    }
    assert_eq!(scenario.cluster.client_count(), 1);
}

#[test]
fn least_recently_seen_client_is_evicted_at_the_limit() {
    let mut cluster = Cluster::default();
    let id = job("digits-1");
    cluster.apply(submit(1, 2)).unwrap();
    for client in 0..MAX_CLIENTS - 1 {
        let annotation = annotate(&id, "a", None).from_client(format!("client-{client}"), 1);
        cluster.apply(annotation).unwrap();
    }
    // This retry makes `client-0` the least recently seen client.
    cluster.apply(submit(1, 2)).unwrap();
    cluster
        .apply(annotate(&id, "a", Some("x")).from_client("new", 1))
        .unwrap();
    assert_eq!(cluster.client_count(), MAX_CLIENTS);
    assert_eq!(
        cluster.apply(submit(1, 2)),
        Ok(Outcome::Submitted(id.clone()))
    );
    assert_eq!(cluster.job_count(), 1);
    let evicted_retry = annotate(&id, "a", None).from_client("client-0", 1);
    assert_eq!(
        cluster.apply(evicted_retry),
        Ok(Outcome::Done),
        "it runs anew"
    );
}
