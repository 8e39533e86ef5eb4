//! Jobs with `data.on_broken = "skip"`.

use std::fs;
use std::path::PathBuf;

use convoy_checkpoint::find_manifest;
use harness::{SIDE, TestBench, signal};
use image::{GrayImage, Luma};
use serde_json::json;

/// Writes a dataset and a one-epoch spec. Each split is `(name, rows, nth)`: every `nth` row refers
/// to a broken image, and the other rows to two valid ones.
fn spec(bench: &TestBench, splits: [(&str, u32, u32); 2]) -> PathBuf {
    for (split, rows, nth) in splits {
        let folder = bench.folder.path().join(split);
        fs::create_dir_all(&folder).unwrap();
        fs::write(folder.join("broken.png"), "").unwrap();
        for class in 0..2 {
            let image = GrayImage::from_fn(SIDE, SIDE, |x, _| Luma([class * 100 + x as u8]));
            image.save(folder.join(format!("{class}.png"))).unwrap();
        }
        let row = |row: u32| match row % nth {
            0 => format!("broken.png,{}\n", row % 2),
            _ => format!("{0}.png,{0}\n", row % 2),
        };
        let rows: String = (0..rows).map(row).collect();
        fs::write(
            folder.join("metadata.csv"),
            format!("file_name,label\n{rows}"),
        )
        .unwrap();
    }
    bench.spec(1, |text| {
        let (begin, end) = (text.find("format").unwrap(), text.find("mean").unwrap());
        let keys = format!(
            "format = 'images'\ntrain = 'train'\ntest = 'test'\non_broken = 'skip'\nimage_size = {SIDE}\n"
        );
        format!("{}{keys}{}every_steps = 20\n", &text[..begin], &text[end..])
    })
}

#[test]
fn skipped_samples_are_counted_once_though_a_worker_is_killed() {
    let bench = TestBench::new();
    let spec = spec(&bench, [("train", 4_200, 7), ("test", 40, 8)]);
    let run = bench.run(&spec, 2, &[]);
    let checkpoint_folder = bench.folder.path().join("checkpoints/tiny-1");
    harness::eventually("a checkpoint", || find_manifest(&checkpoint_folder).is_ok());
    signal(run.processes("convoy-worker")[0], "KILL");
    let result = run.wait();
    assert_eq!(result.code, Some(0), "{}", result.text);
    let expected = json!({
        "train": 600, "train_samples": 4_200, "test": 5, "test_samples": 40,
        "validation": 0, "validation_samples": 0, "is_lower_bound": false,
    });
    assert_eq!(bench.summary()["skipped_samples"], expected);
    for fragment in [
        "600 of 4200 training and 5 of 40 held-out",
        "600 of them skipped",
    ] {
        assert!(result.text.contains(fragment), "{}", result.text);
    }
}

#[test]
fn job_that_would_skip_a_whole_split_fails_and_names_a_file() {
    let bench = TestBench::new();
    let spec = spec(&bench, [("train", 48, 7), ("test", 12, 1)]);
    let result = bench.run(&spec, 1, &[]).wait();
    let fragments = [
        "skip the whole test split",
        "test/broken.png",
        "the file is empty",
    ];
    super::assert_run_failed(&bench, &result, &fragments);
}
