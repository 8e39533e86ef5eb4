//! `convoy chaos` where it can't even start.

use std::fs;

use crate::fixture::Place;

#[test]
fn wrong_scenario_is_told_with_all_its_places() {
    let place = Place::new();
    let text =
        "name = \"x\"\n[[fault]]\nat_s = 1\naction = \"kil\"\n[random]\nfor_s = 5\nfaults = []\n";
    fs::write(place.path().join("chaos.toml"), text).unwrap();
    let ran = place.convoy(&["chaos", "chaos.toml"]);
    assert_eq!(ran.code, Some(2), "{}", ran.err);
    for part in [
        "chaos.toml:4:10: fault[0].action: unknown name \"kil\"; did you mean \"kill\"?",
        "chaos.toml:5:1: random.mean_between_s: this key is missing",
        "chaos.toml:7:10: random.faults: must have 1 to 64 values, has 0",
    ] {
        assert!(ran.err.contains(part), "{part}:\n{}", ran.err);
    }
}

#[test]
fn cluster_that_runs_already_needs_a_job() {
    let place = Place::new();
    let text = "name = \"x\"\n[cluster]\n[[fault]]\nat_s = 1\naction = \"kill\"\n";
    fs::write(place.path().join("chaos.toml"), text).unwrap();
    let ran = place.convoy(&["chaos", "chaos.toml", "--attach"]);
    assert_eq!(ran.code, Some(2), "{}", ran.err);
    assert!(
        ran.err.contains("set job.spec to a job spec"),
        "{}",
        ran.err
    );
}

#[test]
fn unknown_scenario_is_refused_with_the_names_of_the_built_in_ones() {
    let place = Place::new();
    let ran = place.convoy(&["chaos", "tests/scenarios/none.toml"]);
    assert_eq!(ran.code, Some(2), "{}", ran.err);
    let (_, names) = ran.err.trim_end().split_once("one of ").unwrap();
    let sources = fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/scenarios"));
    assert_eq!(names.split(", ").count(), sources.unwrap().count());
    for name in names.split(", ") {
        // The last check before a cluster is used.
        let ran = place.convoy(&["chaos", name, "--attach"]);
        assert!(ran.err.contains("names no job"), "{name}: {}", ran.err);
    }
}

#[test]
fn fault_after_the_last_epoch_is_refused_before_anything_starts() {
    let place = Place::new();
    let text =
        "name = \"x\"\n[cluster]\n[job]\nepochs = 4\n[[fault]]\nat_epoch = 9\naction = \"kill\"\n";
    fs::write(place.path().join("chaos.toml"), text).unwrap();
    let ran = place.convoy(&["chaos", "chaos.toml"]);
    assert_eq!(ran.code, Some(2), "{}", ran.err);
    let reason = "at_epoch = 9 would never happen: the job has 4 epochs";
    assert!(ran.err.contains(reason), "{}", ran.err);
    assert!(!place.path().join(".convoy").exists());
}
