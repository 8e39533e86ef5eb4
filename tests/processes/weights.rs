//! End-to-end tests of initial weights, user-exported networks and adversarial training.

use std::fs;

use convoy_common::ids::JobId;
use convoy_proto::v1;
use convoy_status::JobState;
use harness::{Run, TestBench, convoy, signal, write_dataset};

use crate::cluster::Cluster;
use crate::job_fixture::assert_clean_exit;
use crate::leaders::start_node;
use crate::watching::{run_convoy, start};

/// Two steps of a ResNet are enough.
const IMAGES: u32 = 48;

#[test]
#[ignore = "over ten seconds"]
fn long_a_resnet_starts_from_the_weights_of_another_run() {
    let bench = TestBench::new();
    let data = bench.folder.path().join("data");
    fs::remove_dir_all(&data).unwrap();
    write_dataset(&data, IMAGES);
    let resnet = |text: String| text.replace("\"small_cnn\"", "\"resnet18\"\nstem = \"cifar\"");
    let result = bench.run(&bench.spec(1, resnet), 2, &[]).wait();
    assert_eq!(result.code, Some(0), "{}", result.text);
    let checkpoint = bench.summary()["checkpoint"].as_str().unwrap().to_owned();
    let export = convoy()
        .args(["checkpoint", "export", &checkpoint, "--out"])
        .arg(bench.folder.path().join("model.safetensors"))
        .output()
        .unwrap();
    assert!(
        export.status.success(),
        "{}",
        String::from_utf8_lossy(&export.stderr)
    );
    let pretrained =
        |text: String| resnet(text).replace("[data]", "init = \"model.safetensors\"\n[data]");
    let result = bench.run(&bench.spec(1, pretrained), 2, &[]).wait();
    assert_eq!(result.code, Some(0), "{}", result.text);
    assert!(
        result.text.contains("weights: starting from"),
        "{}",
        result.text
    );

    let frozen = |text: String| pretrained(text).replace("init =", "freeze = \"backbone\"\ninit =");
    let weights = [1, 2].map(|workers| {
        let result = bench.run(&bench.spec(3, frozen), workers, &[]).wait();
        assert_eq!(result.code, Some(0), "{}", result.text);
        bench.summary()["weights_sha256"].clone()
    });
    assert_eq!(weights[0], weights[1]);

    let mismatched = |text: String| pretrained(text).replace("resnet18", "resnet34");
    let result = bench.run(&bench.spec(1, mismatched), 2, &[]).wait();
    assert_eq!(result.code, Some(1), "{}", result.text);
    assert!(
        result
            .text
            .contains("does not fit model.name resnet34 with 4 classes"),
        "{}",
        result.text
    );
}

#[test]
fn uploaded_network_trains_after_its_file_and_the_leader_are_gone() {
    let bench = TestBench::new();
    let root = bench.folder.path();
    let mut cluster = Cluster::start();
    let endpoints = cluster.coordinators.endpoints();
    let custom_spec = |text: String| {
        let under_root = |name: &str| format!("\"{}/{name}", root.display());
        text.replace("name = \"small_cnn\"", "file = \"net.graph\"")
            .replace(
                "[training]",
                "[training]\nbest_by = \"error\"\nbest_is = \"lowest\"",
            )
            .replace("\"data/", &under_root("data/"))
            .replace("\"checkpoints\"", &under_root("checkpoints\""))
    };
    let spec = bench.spec(1, custom_spec);
    let submit = || {
        let mut submit = convoy();
        submit.arg("submit").arg(&spec).args(["--workers", "1"]);
        submit
            .args(["--coordinators", &endpoints])
            .output()
            .unwrap()
    };
    let rejection = submit();
    let output = String::from_utf8_lossy(&rejection.stderr);
    assert!(output.contains("model.file can't be used"), "{output}");

    let file = root.join("net.graph");
    let side = harness::SIDE as usize;
    convoy_network::example::write(&file, [1, side, side], 4).unwrap();
    let agent = start_node_for_uploads(&cluster, &root.join("n1"));
    let jobs = cluster.client();
    let submitted = submit();
    let output = String::from_utf8_lossy(&submitted.stderr);
    assert!(submitted.status.success(), "{output}");
    let job = String::from_utf8(submitted.stdout).unwrap();
    let job = JobId::try_from(job.trim().to_owned()).unwrap();
    fs::remove_file(&file).unwrap();
    let leader = cluster.leader();
    cluster.coordinators.kill(&[leader]);
    let view = cluster.eventually("the end of the job", || {
        let view = cluster.block_on(jobs.describe(&job)).ok()?;
        JobState::from(view.state()).has_ended().then_some(view)
    });
    assert_eq!(view.state(), v1::JobState::Finished, "{}", view.reason);
    let job = convoy_status::Job::from(view.clone());
    let evaluation = &job.evaluations[0];
    let error = evaluation.metrics["error"].unwrap();
    assert!((error - (1.0 - evaluation.accuracy().unwrap())).abs() < 1e-6);
    assert!(view.evaluations[0].score.is_some() && job.checkpoints[0].is_best);

    // Ranked by the highest error, the first epoch is the best.
    convoy_network::example::write(&file, [1, side, side], 4).unwrap();
    let spec = bench.spec(6, |text| {
        custom_spec(text).replace("lowest", "highest") + "keep_last = 1\n"
    });
    check_best_was_not_kept(&cluster, root, &spec);
    signal(agent.pid(), "TERM");
    assert_clean_exit(agent);
}

fn start_node_for_uploads(cluster: &Cluster, folder: &std::path::Path) -> Run {
    fs::create_dir(folder).unwrap();
    let agent = start_node("n1", cluster, folder, 1);
    cluster.eventually("a node for the upload", || {
        let nodes = cluster.block_on(cluster.client().list_nodes()).ok()?;
        nodes.iter().any(|node| node.takes_uploads).then_some(())
    });
    agent
}

fn check_best_was_not_kept(cluster: &Cluster, root: &std::path::Path, spec: &std::path::Path) {
    let cli = |arguments: &[&str]| run_convoy(cluster, root, arguments);
    cli(&["submit", spec.to_str().unwrap(), "--workers", "1", "--wait"]);
    let listing = cluster.eventually("one kept checkpoint", || {
        Some(cli(&["checkpoint", "ls", "tiny-2"])).filter(|text| text.matches("step-").count() == 1)
    });
    assert!(listing.contains("of-kept"), "{listing}");
    let refused = start(cluster, root, &["fetch", "tiny-2", "--best"]).wait();
    assert_eq!(refused.code, Some(1), "{}", refused.text);
    for text in [listing, refused.text] {
        assert!(
            text.contains("was not kept; next time, set checkpoints.keep_best"),
            "{text}"
        );
    }
    let json = cli(&["checkpoint", "ls", "tiny-2", "-o", "json"]);
    assert!(json.contains("\"best_not_kept\": \""), "{json}");
}

#[test]
fn adversarial_training_changes_the_weights_independently_of_the_worker_count() {
    let bench = TestBench::new();
    let adversarial = "[training]\nadversarial_epsilon = 0.03";
    let weights =
        [("[training]", 1), (adversarial, 1), (adversarial, 2)].map(|(table, workers)| {
            let result = bench
                .run(
                    &bench.spec(1, |text| text.replace("[training]", table)),
                    workers,
                    &[],
                )
                .wait();
            assert_eq!(result.code, Some(0), "{}", result.text);
            bench.summary()["weights_sha256"].clone()
        });
    assert!(
        weights[0] != weights[1] && weights[1] == weights[2],
        "{weights:?}"
    );
}
