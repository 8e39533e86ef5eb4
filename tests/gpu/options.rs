//! Checks that job spec options with their own GPU code paths give identical results on one and two
//! GPUs.

use harness::TestBench;

use crate::training::assert_bit_identical;

/// `(old, new)` text replacements in the default test spec.
type Changes = &'static [(&'static str, &'static str)];

const SGD: &str = "name = \"sgd\"\nlearning_rate = 0.05\nmomentum = 0.9\nnesterov = true";
const ADAMW: (&str, &str) = (
    SGD,
    "name = \"adamw\"\nlearning_rate = 0.001\nweight_decay = 0.01",
);
const LARS: (&str, &str) = (SGD, "name = \"lars\"\nlearning_rate = 1.0\nmomentum = 0.9");

/// Independent options share a job, because each job takes seconds.
const JOBS: [Changes; 6] = [
    &[
        ADAMW,
        (
            "[training]",
            "[training]\nclass_weights = [1.0, 2.0, 0.5, 1.0]\nlabel_smoothing = 0.1",
        ),
        ("[training]", "[training]\nprecision = \"bf16\""),
    ],
    &[
        LARS,
        (
            "[training]",
            "[training]\nloss = \"focal\"\nbalance_classes = \"weights\"",
        ),
        ("[training]", "[training]\nmemory_format = \"contiguous\""),
    ],
    &[
        (
            "momentum = 0.9\nnesterov = true",
            "weight_decay = 0.01\ndecay_norm_and_bias = false",
        ),
        (
            "[training]",
            "[training]\nloss = \"generalized_cross_entropy\"",
        ),
        ("[training]", "[training]\nadversarial_epsilon = 0.03"),
    ],
    &[(
        "[model]",
        "[model]\ninit = \"init.safetensors\"\nfreeze = \"backbone\"",
    )],
    &[
        ADAMW,
        (
            "[model]",
            "[model]\ninit = \"init.safetensors\"\nfreeze = \"backbone\"",
        ),
        ("[model]", "[model]\nfreeze_epochs = 1"),
        (
            "[optimizer]",
            "[optimizer]\nhead_learning_rate = 0.005\nema_decay = 0.9",
        ),
    ],
    &[("small_cnn", "resnet18"), ("epochs = 2", "epochs = 1")],
];

#[test]
#[ignore = "a minute"]
fn long_optimizers_losses_and_freezing_are_bit_identical_on_one_and_two_gpus() {
    let pretraining = TestBench::new();
    let outcome = pretraining
        .run(&pretraining.spec(1, |text| text), 1, &[])
        .wait();
    assert_eq!(outcome.code, Some(0), "{}", outcome.text);
    let weights = pretraining.folder.path().join("init.safetensors");
    let summary = pretraining.summary();
    let export = harness::convoy()
        .args([
            "checkpoint",
            "export",
            summary["checkpoint"].as_str().unwrap(),
            "--out",
        ])
        .arg(&weights)
        .output()
        .unwrap();
    assert!(export.status.success(), "{export:?}");
    for changes in JOBS {
        println!("{changes:?}");
        assert_bit_identical(2, |bench| {
            std::fs::copy(&weights, bench.folder.path().join("init.safetensors")).unwrap();
            bench.spec(2, |text| {
                changes.iter().fold(text, |text, (old, new)| {
                    assert!(text.contains(old), "{old}");
                    text.replace(old, new)
                })
            })
        });
    }
}
