//! Checks that the example specs in `deploy/examples` reach their documented accuracy.

use std::fs;
use std::path::{Path, PathBuf};

use harness::TestBench;

/// Copies the example `name` into `bench`'s folder, with absolute data paths and local checkpoints.
fn example(bench: &TestBench, name: &str) -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let data = root.join(".data/fashion-mnist");
    let images = data.join("train-images-idx3-ubyte.gz");
    assert!(
        images.exists(),
        "{} is not there: run `cargo xtask setup`",
        images.display()
    );
    let path = root.join("deploy/examples").join(name);
    let text = fs::read_to_string(&path).unwrap();
    let replace_path = |text: String, from: &str, to: &Path| {
        assert!(
            text.contains(from),
            "{from} is not in {}: mend this test",
            path.display()
        );
        text.replace(from, &to.display().to_string())
    };
    let text = replace_path(text, "../../.data/fashion-mnist", &data);
    let text = replace_path(
        text,
        "../../.convoy/checkpoints",
        &bench.folder.path().join("checkpoints"),
    );
    let copy = bench.folder.path().join(name);
    fs::write(&copy, text).unwrap();
    copy
}

/// Trains with two workers. Returns the final test accuracy in percent, and the output.
fn accuracy(bench: &TestBench, spec: &Path) -> (f64, String) {
    let outcome = bench.run(spec, 2, &[]).wait_long();
    assert_eq!(outcome.code, Some(0), "{}", outcome.text);
    let accuracy = bench.summary()["test_accuracy"].as_f64().unwrap();
    (100.0 * accuracy, outcome.text)
}

fn assert_reaches_accuracy(name: &str, min_percent: f64) {
    let bench = TestBench::new();
    let (accuracy, text) = accuracy(&bench, &example(&bench, name));
    assert!(
        accuracy >= min_percent,
        "{name} reached {accuracy} %, {min_percent} % was promised:\n{text}"
    );
}

/// The mean test accuracy of the short example over some seeds, in percent.
fn mean_accuracy(reproducibility: &str) -> f64 {
    let accuracy_for_seed = |seed: u32| {
        let bench = TestBench::new();
        let spec = example(&bench, "fashion-mnist.toml");
        let text = fs::read_to_string(&spec).unwrap();
        let line = "seed = 1\n";
        assert!(
            text.contains(line),
            "{line:?} is not in the example: mend this test"
        );
        let replacement = format!("seed = {seed}\nreproducibility = \"{reproducibility}\"\n");
        fs::write(&spec, text.replace(line, &replacement)).unwrap();
        let (accuracy, _) = accuracy(&bench, &spec);
        println!("{reproducibility}, seed {seed}: {accuracy} %");
        accuracy
    };
    SEEDS.map(accuracy_for_seed).iter().sum::<f64>() / SEEDS.len() as f64
}

const SEEDS: [u32; 3] = [1, 2, 3];

#[test]
#[ignore = "trains for minutes on two cores"]
fn long_the_short_example_reaches_91_percent() {
    assert_reaches_accuracy("fashion-mnist.toml", 91.0);
}

#[test]
#[ignore = "trains six times, a minute each on two cores"]
fn long_bitwise_is_at_most_0_2_points_worse_than_fast() {
    let (bitwise, fast) = (mean_accuracy("bitwise"), mean_accuracy("fast"));
    assert!(
        fast - bitwise <= 0.2,
        "bitwise reached {bitwise} % in the mean, fast {fast} %"
    );
}

#[test]
#[ignore = "trains for half an hour on two cores"]
fn long_the_full_example_reaches_93_4_percent() {
    assert_reaches_accuracy("fashion-mnist-full.toml", 93.4);
}
