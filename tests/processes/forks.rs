//! Tests of `convoy fork`, which starts a job from another job's checkpoint, locally and in a
//! cluster.

use std::fs;

use harness::python::ScriptJob;
use harness::{TestBench, signal};

use crate::cluster::Cluster;
use crate::leaders::start_node;

/// Also checkpoints in the middle of the ten-step epochs, and prunes nothing.
fn keep_all_checkpoints(spec: String) -> String {
    spec + "every_steps = 7\nkeep_last = 16\n"
}

#[test]
fn unchanged_fork_matches_its_parents_weights_and_shares_its_audit() {
    let bench = TestBench::new();
    let _ = bench.spec(3, keep_all_checkpoints);
    // Fork at the first checkpoint: later ones are skipped if the previous one is still being
    // written.
    bench.expect(
        "run tiny.toml --workers 2 --set optimizer.ema_decay=0.9",
        0,
        "finished",
    );
    bench.expect(
        "fork tiny-1 --step 7 --workers 1",
        0,
        "shares its first 7 steps with job tiny-1",
    );
    assert_eq!(bench.weights("tiny-2"), bench.weights("tiny-1"));
    bench.expect("audit tiny-2", 0, "3 of 3 proven");
    bench.expect(
        "fork tiny-1 --step 7 --set optimizer.learning_rate=0.01",
        0,
        "finished",
    );
    assert_ne!(bench.weights("tiny-3"), bench.weights("tiny-1"));
    bench.expect(
        "run tiny.toml --workers 2 --set optimizer.ema_decay=0.9 --resume-or-start",
        0,
        "tiny-1",
    );
    bench.expect(
        "fork tiny-1 --set training.epochs=2",
        2,
        "set training.epochs to at least",
    );
    bench.expect(
        "fork tiny-1 --set training.seed=2",
        2,
        "can't change training.seed",
    );
}

#[test]
#[ignore = "half a minute"]
fn long_fork_within_an_epoch_takes_a_repaired_image_but_refuses_reordered_ones() {
    let bench = TestBench::new();
    let photos = bench.folder.path().join("photos");
    crate::inputs::write_images(bench.folder.path());
    let spec = "
name = 'photos'
model = { name = 'small_cnn' }
data = { format = 'images', train = 'photos', test = 'photos', image_size = 8, mean = [0.5], std = [0.25] }
training = { epochs = 1, global_batch = 12 }
optimizer = { name = 'sgd', learning_rate = 0.01 }
schedule = { name = 'constant' }
checkpoints = { folder = 'checkpoints', every_steps = 1 }
";
    fs::write(bench.folder.path().join("photos.toml"), spec).unwrap();
    bench.expect("run photos.toml --workers 1", 0, "finished");
    fs::copy(photos.join("0/4.png"), photos.join("0/0.png")).unwrap();
    bench.expect("fork photos-1 --step 1", 0, "finished");
    fs::rename(photos.join("0/0.png"), photos.join("0/last.png")).unwrap();
    bench.expect("fork photos-1 --step 1", 1, "in another order");
    bench.expect("fork photos-1 --set training.epochs=2", 0, "finished");
}

#[test]
#[ignore = "half a minute"]
fn long_extended_fork_that_loses_its_worker_matches_a_full_length_job() {
    let bench = TestBench::new();
    let _ = bench.spec(2, |spec| {
        spec + "every_epochs = 100\n[schedule]\nname = 'constant'\n"
    });
    bench.expect("run tiny.toml --workers 1", 0, "finished");
    bench.expect(
        "run tiny.toml --workers 1 --set training.epochs=30",
        0,
        "finished",
    );
    let mut fork = bench.start("fork tiny-1 --plain --set training.epochs=30");
    fork.wait_for_line_with("evaluation after step");
    signal(fork.processes("convoy-worker")[0], "KILL");
    let outcome = fork.wait();
    assert_eq!(outcome.code, Some(0), "{}", outcome.text);
    assert!(outcome.text.contains("SIGKILL"), "{}", outcome.text);
    assert_eq!(bench.weights("tiny-3"), bench.weights("tiny-2"));
    bench.expect("audit tiny-3", 0, "30 of 30 proven");
}

#[test]
#[ignore = "over ten seconds"]
fn long_job_by_steps_ends_within_an_epoch_and_a_fork_extends_it() {
    let bench = TestBench::new();
    let _ = bench.spec(1, |spec| {
        spec.replacen("epochs = 1", "steps = 23\nevaluate_every_steps = 7", 1)
            + "keep_last = 4\n[schedule]\nname = 'constant'\n"
    });
    bench.expect("run tiny.toml --workers 2", 0, "evaluation after step 23");
    bench.expect("audit tiny-1", 0, "4 of 4 proven");
    let longer = "--workers 1 --set training.steps=30";
    bench.expect(&format!("run tiny.toml {longer}"), 0, "finished");
    bench.expect(&format!("fork tiny-1 --step 7 {longer}"), 0, "finished");
    assert_eq!(bench.weights("tiny-3"), bench.weights("tiny-2"));
    bench.expect("audit tiny-3", 0, "5 of 5 proven");
}

#[test]
#[ignore = "over ten seconds"]
fn long_cluster_trains_a_sweep_and_a_fork_of_its_best_trial() {
    let (cluster, bench) = (Cluster::start(), TestBench::new());
    let (root, side) = (bench.folder.path(), harness::SIDE as usize);
    convoy_network::example::write(&root.join("net.graph"), [1, side, side], 4).unwrap();
    let _ = bench.spec(6, |spec| {
        spec.replace("name = \"small_cnn\"", "file = \"net.graph\"")
    });
    fs::create_dir(root.join("n1")).unwrap();
    let _node = start_node("n1", &cluster, &root.join("n1"), 3);
    cluster.eventually("the node", || {
        cluster
            .block_on(cluster.client().list_nodes())
            .ok()?
            .pop()
            .filter(|node| node.takes_uploads)
    });
    let cluster_flag = format!("--coordinators {}", cluster.coordinators.endpoints());
    let sweep = format!(
        "sweep tiny.toml --over optimizer.learning_rate=1e-9,0.05,1e-8 --halving --submit {cluster_flag}"
    );
    let trials = bench.json(&sweep)["trials"].take();
    assert_eq!(
        trials[0]["settings"]["optimizer.learning_rate"], "0.05",
        "{trials:#}"
    );
    assert_eq!([&trials[0]["epochs"], &trials[1]["epochs"]], [6, 2]);
    assert_eq!(bench.json(&sweep)["trials"][0], trials[0]);
    assert_eq!(
        cluster.jobs_after(0).len(),
        3,
        "run again, it submits nothing"
    );
    let best = trials[0]["job"].as_str().unwrap();
    let step =
        bench.json(&format!("describe {best} {cluster_flag}"))["checkpoints"][0]["step"].take();
    bench.expect(
        &format!("fork {best} --step {step} --set name=fork --wait --plain {cluster_flag}"),
        0,
        "shares its first",
    );
    let weights = ["fork-4", best].map(|job| bench.weights(&format!("{job} {cluster_flag}")));
    assert_eq!(weights[0], weights[1]);
}

#[test]
#[ignore = "starts PyTorch twice"]
fn long_hints_lead_to_a_new_job_if_the_failed_one_has_no_checkpoint() {
    // An error in the update leaves no complete step to save.
    let code = "
def after_step(model, progress, broken_step=2):
    assert progress.step != broken_step";
    let Some(job) = ScriptJob::tiny(code) else {
        return;
    };
    job.expect("run train.toml --workers 1", 1, &["AssertionError"]);
    let change = "--workers 1 --set python.parameters.broken_step=99";
    let resume = format!("run train.toml {change} --resume=train-1");
    job.expect(&resume, 1, &["a different spec", "start a new job"]);
    let fork = format!("fork train-1 {change}");
    job.expect(&fork, 1, &["has no checkpoint", "start a new job"]);
    job.train(change);
}
