//! Tests that finished local runs can be listed, audited, compared, and used as models.

use std::fs;

use harness::{TestBench, signal};
use image::{GrayImage, Luma};

use crate::status_api::{assert_passes, browser_test};

/// A class name that the browser must show as text, not interpret as HTML.
const MARKUP: &str = "<img src=x onerror=alert(1)>&amp;";

#[test]
fn finished_runs_remain_usable_after_their_folder_is_moved() {
    let (original, bench) = (TestBench::new(), TestBench::new());
    let _ = original.spec(2, |text| text);
    original.expect("run tiny.toml --workers 1", 0, "finished");
    fs::remove_dir_all(bench.folder.path()).unwrap();
    fs::rename(original.folder.path(), bench.folder.path()).unwrap();
    let fine_tune = "run tiny.toml --workers 1 --set model.init=tiny-1 --set training.epochs=1";
    bench.expect(fine_tune, 0, "model.init: job tiny-1 after 20 steps");
    bench.expect("runs", 0, "training.epochs=1");
    assert_eq!(bench.json("runs")["jobs"][1]["job"], "tiny-2");
    bench.expect(
        "audit tiny-1",
        0,
        "exactly once: each of 240 samples in each of 2 epochs",
    );
    bench.expect("describe tiny-3", 1, "no run tiny-3");
    bench.expect(
        "checkpoint export tiny-1 --step 10 --out a.onnx",
        0,
        "a.onnx is a safetensors file",
    );
    let job = bench.json("describe tiny-1");
    let checkpoints = job["checkpoints"].as_array().unwrap();
    let best = &checkpoints
        .iter()
        .find(|checkpoint| checkpoint["is_best"] == true)
        .unwrap()["step"];
    for model in ["tiny-1", "checkpoints/tiny-1"] {
        let args = format!("export {model} --best --force -o b.safetensors");
        bench.expect(&args, 0, &format!("model: job tiny-1 after {best} steps"));
    }
    bench.expect(
        "export b.safetensors --best -o c.safetensors",
        2,
        "holds one model",
    );
    bench.expect("rm tiny-2 --work-dir .convoy --models", 0, "tiny-2");
    assert_eq!(bench.json("runs")["jobs"].as_array().unwrap().len(), 1);
}

#[test]
#[ignore = "over ten seconds"]
fn long_dashboard_compares_finished_runs_and_report_escapes_class_names() {
    let bench = TestBench::new();
    let folder = bench.folder.path();
    // All images are identical, so half of them are misclassified.
    for (class, index) in ["plain", MARKUP]
        .into_iter()
        .flat_map(|class| (0..12).map(move |index| (class, index)))
    {
        fs::create_dir_all(folder.join("photos").join(class)).unwrap();
        let path = folder.join(format!("photos/{class}/{index}.png"));
        GrayImage::from_pixel(8, 8, Luma([9])).save(path).unwrap();
    }
    let spec = "name = 'tiny'\nmodel.name = 'small_cnn'\ndata = { format = 'images', train = 'photos', test = 'photos', image_size = 8 }\n\
                training = { epochs = 1, global_batch = 8 }\noptimizer = { name = 'sgd', learning_rate = 0.1 }\ncheckpoints.folder = 'checkpoints'";
    fs::write(folder.join("tiny.toml"), spec).unwrap();
    for rate in ["0.1", "0.02", "0.003"] {
        bench.expect(
            &format!("run tiny.toml --workers 1 --set optimizer.learning_rate={rate}"),
            0,
            "finished",
        );
    }
    bench.expect(
        "evaluate tiny-3 --data photos --report report.html",
        0,
        "model: job tiny-3",
    );
    let mut dashboard = bench.start("dashboard --work-dir .convoy");
    let address = dashboard.wait_for_line("http://");
    let mut test = browser_test("runs.js");
    test.env("CONVOY_DASHBOARD_URL", address)
        .env("CONVOY_REPORT", folder.join("report.html"))
        .env("CONVOY_CLASS", MARKUP);
    assert_passes(&mut test);
    signal(dashboard.pid(), "INT");
    assert_eq!(dashboard.wait().code, Some(0));
}

#[test]
fn all_commands_find_a_local_run_while_it_runs_and_after_it_has_ended() {
    let bench = TestBench::new();
    let _ = bench.spec(10_000, |text| text + "keep_best = 1\n");
    let mut run = bench.start("run tiny.toml --workers 1 --plain");
    run.wait_for_line("evaluation after step");
    // Unlike `TestBench::expect`, this doesn't wait for the run's processes.
    let output = |line: &str| {
        let output = bench.command(line).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    for command in ["ps", "runs"] {
        assert!(output(command).contains(": validation accuracy"));
        let job = &bench.json(command)["jobs"][0];
        assert_eq!(job["state"], "training");
        assert_eq!(job["best_evaluation"]["split"], "validation");
    }
    assert!(output("pause tiny-1").contains("resume with `convoy resume tiny-1`"));
    assert!(output("resume tiny-1").contains("resuming job tiny-1"));
    output("cancel tiny-1");
    assert!(run.wait().text.contains("validation metrics"));

    assert_eq!(bench.json("ps")["jobs"], serde_json::json!([]));
    bench.expect("ps --all", 0, "cancelled");
    bench.expect("pause tiny-1", 1, "is not running in .convoy");
    // The selected cluster is down, and may have a job of this id.
    bench.expect("rm tiny-1 --unfinished --models", 1, "--work-dir");
    let remove = "rm tiny-1 --unfinished --models --work-dir .convoy";
    bench.expect(remove, 0, "tiny-1");
    assert_eq!(bench.json("runs")["jobs"], serde_json::json!([]));
}
