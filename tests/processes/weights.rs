//! Networks and the weights that they start from.

use std::fs;

use convoy_common::ids::JobId;
use convoy_proto::v1;
use convoy_status::JobState;
use harness::{Bench, convoy, dataset, signal};

use crate::cluster::Cluster;
use crate::disturbed_job::is_gone;
use crate::leaders::start_node;
use crate::watching::says;

/// Two steps of a ResNet are enough.
const IMAGES: u32 = 48;

#[test]
fn a_resnet_starts_from_the_weights_of_another_run() {
    let bench = Bench::new();
    let data = bench.folder.path().join("data");
    fs::remove_dir_all(&data).unwrap();
    dataset(&data, IMAGES);
    let resnet = |text: String| text.replace("\"small_cnn\"", "\"resnet18\"\nstem = \"cifar\"");
    let ended = bench.run(&bench.spec(1, resnet), 2, &[]).wait();
    assert_eq!(ended.code, Some(0), "{}", ended.text);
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
    let onward =
        |text: String| resnet(text).replace("[data]", "init = \"model.safetensors\"\n[data]");
    let ended = bench.run(&bench.spec(1, onward), 2, &[]).wait();
    assert_eq!(ended.code, Some(0), "{}", ended.text);
    assert!(ended.text.contains("weights: start from"), "{}", ended.text);

    let frozen = |text: String| onward(text).replace("init =", "freeze = \"backbone\"\ninit =");
    let weights = [1, 2].map(|workers| {
        let ended = bench.run(&bench.spec(3, frozen), workers, &[]).wait();
        assert_eq!(ended.code, Some(0), "{}", ended.text);
        bench.summary()["weights_sha256"].clone()
    });
    assert_eq!(weights[0], weights[1]);

    let other = |text: String| onward(text).replace("resnet18", "resnet34");
    let ended = bench.run(&bench.spec(1, other), 2, &[]).wait();
    assert_eq!(ended.code, Some(1), "{}", ended.text);
    assert!(
        ended
            .text
            .contains("does not fit model.name resnet34 with 4 classes"),
        "{}",
        ended.text
    );
}

#[test]
fn nodes_get_a_network_of_the_users_own_from_coordinators_that_are_left() {
    let bench = Bench::new();
    let root = bench.folder.path();
    let mut cluster = Cluster::start();
    let endpoints = cluster.coordinators.endpoints();
    let absolute = |text: String| {
        let below = |name: &str| format!("\"{}/{name}", root.display());
        text.replace("name = \"small_cnn\"", "file = \"net.graph\"")
            .replace(
                "[training]",
                "[training]\nbest_by = \"error\"\nbest_is = \"lowest\"",
            )
            .replace("\"data/", &below("data/"))
            .replace("\"checkpoints\"", &below("checkpoints\""))
    };
    let spec = bench.spec(1, absolute);
    let submit = || {
        let mut submit = convoy();
        submit.arg("submit").arg(&spec).args(["--workers", "1"]);
        submit
            .args(["--coordinators", &endpoints])
            .output()
            .unwrap()
    };
    let refused = submit();
    let said = String::from_utf8_lossy(&refused.stderr);
    assert!(said.contains("model.file can't be used"), "{said}");

    let file = root.join("net.graph");
    let side = harness::SIDE as usize;
    convoy_network::example::write(&file, [1, side, side], 4).unwrap();
    let submitted = submit();
    let said = String::from_utf8_lossy(&submitted.stderr);
    assert!(submitted.status.success(), "{said}");
    let job = String::from_utf8(submitted.stdout).unwrap();
    let job = JobId::try_from(job.trim().to_owned()).unwrap();
    fs::remove_file(&file).unwrap();
    let lost = cluster.leader();
    cluster.coordinators.kill(&[lost]);
    let folder = root.join("n1");
    fs::create_dir(&folder).unwrap();
    let agent = start_node("n1", &cluster, &folder, 1);
    let jobs = cluster.client();
    let view = cluster.eventually("the end of the job", || {
        let view = cluster.wait_on(jobs.describe(&job)).ok()?;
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
        absolute(text).replace("lowest", "highest") + "keep_last = 1\n"
    });
    check_best_was_not_kept(&cluster, root, &spec);
    signal(agent.pid(), "TERM");
    is_gone(agent);
}

fn check_best_was_not_kept(cluster: &Cluster, root: &std::path::Path, spec: &std::path::Path) {
    let says = |arguments: &[&str]| says(cluster, root, arguments);
    says(&["submit", spec.to_str().unwrap(), "--workers", "1", "--wait"]);
    let listed = cluster.eventually("one kept checkpoint", || {
        Some(says(&["checkpoint", "ls", "tiny-2"]))
            .filter(|text| text.matches("step-").count() == 1)
    });
    assert!(listed.contains("of-kept"), "{listed}");
    for text in [listed, says(&["fetch", "tiny-2", "--best"])] {
        assert!(
            text.contains("was not kept; checkpoints.keep_best"),
            "{text}"
        );
    }
    let json = says(&["checkpoint", "ls", "tiny-2", "-o", "json"]);
    assert!(json.contains("\"best_not_kept\": \""), "{json}");
}

#[test]
fn adversarial_training_gives_other_weights_and_the_same_for_any_number_of_workers() {
    let bench = Bench::new();
    let attacked = "[training]\nadversarial_epsilon = 0.03";
    let weights = [("[training]", 1), (attacked, 1), (attacked, 2)].map(|(table, workers)| {
        let ended = bench
            .run(
                &bench.spec(1, |text| text.replace("[training]", table)),
                workers,
                &[],
            )
            .wait();
        assert_eq!(ended.code, Some(0), "{}", ended.text);
        bench.summary()["weights_sha256"].clone()
    });
    assert!(
        weights[0] != weights[1] && weights[1] == weights[2],
        "{weights:?}"
    );
}
