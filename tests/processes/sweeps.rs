//! Tests of a local `convoy sweep`. See `forks` for a sweep on a cluster.

use harness::{TestBench, signal};

const SWEEP: &str = "sweep tiny.toml --over optimizer.learning_rate=1e-9,0.05,1e-8 --halving";

#[test]
#[ignore = "over ten seconds"]
fn long_interrupted_sweep_resumes_and_its_best_trial_matches_a_plain_run() {
    let bench = TestBench::new();
    let _ = bench.spec(30, |spec| spec + "every_epochs = 100\n");
    let mut sweep = bench.start(SWEEP);
    sweep.wait_for_line_with("optimizer.learning_rate=1e-9: validation");
    signal(sweep.pid(), "INT");
    assert_eq!(sweep.wait().code, Some(130));
    let trials = bench.json(SWEEP)["trials"].take();
    assert_eq!(
        trials[0]["settings"]["optimizer.learning_rate"], "0.05",
        "{trials:#}"
    );
    assert_eq!(
        [
            &trials[0]["epochs"],
            &trials[1]["epochs"],
            &trials[0]["steps"]
        ],
        [30, 10, 300]
    );
    assert_eq!(
        bench.json(SWEEP)["trials"],
        trials,
        "run again, it trains nothing"
    );
    bench.expect("run tiny.toml --workers 1", 0, "finished");
    assert_eq!(
        bench.weights(trials[0]["job"].as_str().unwrap()),
        bench.weights("tiny-1")
    );
}

#[test]
fn trials_that_pause_almost_immediately_are_ranked_and_listed_with_their_values() {
    let bench = TestBench::new();
    let _ = bench.spec(3, |spec| spec);
    let sweep = format!("{SWEEP} --set training.global_batch=120");
    let trials = bench.json(&sweep)["trials"].take();
    let mut ranked = trials.as_array().unwrap().iter();
    assert!(ranked.all(|trial| trial["failure"].is_null()), "{trials:#}");
    let metric = &trials[0]["metric"];
    assert!(
        metric["validation"].is_f64() && metric["test"].is_null(),
        "{metric}"
    );
    let listing = bench.start("runs").wait().text;
    assert!(!listing.contains("test "), "{listing}");
    for value in ["1e-9", "0.05", "1e-8"] {
        let setting = format!("optimizer.learning_rate={value}");
        assert_eq!(listing.matches(&setting).count(), 1, "{listing}");
    }
}

#[test]
fn trial_is_not_reused_after_a_pixel_has_changed() {
    let bench = TestBench::new();
    let _ = bench.spec(1, |spec| spec);
    let job = || bench.json("sweep tiny.toml --over training.seed=1")["trials"][0]["job"].take();
    let first = job();
    let resume = "sweep tiny.toml --over training.seed=2 --resume 1";
    bench.expect(resume, 1, "sweep 1 has none of these trials");
    let path = bench.folder.path().join("data/train-images-idx3-ubyte");
    let mut images = std::fs::read(&path).unwrap();
    *images.last_mut().unwrap() ^= 1;
    std::fs::write(path, images).unwrap();
    assert_ne!(job(), first);
}

#[test]
fn invalid_value_is_rejected_before_any_trial_trains() {
    let bench = TestBench::new();
    let _ = bench.spec(1, |spec| spec);
    let sweep = "sweep tiny.toml --over optimizer.momentum=0.5,7";
    bench.expect(sweep, 2, "the trial optimizer.momentum=7 can't be trained");
    assert!(!bench.folder.path().join(".convoy").exists());
}
