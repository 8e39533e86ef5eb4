//! Trains on images with more than 8 bits and more than three bands, which reach the GPU as floats.

use std::fs;

use convoy_data::synthetic::tiff;
use harness::{SIDE, TestBench};
use serde_json::Value;

use crate::gpus::Gpus;

const DATA_SETTINGS: &str = "format = \"images\"\ntrain = \"bands\"\ntest = \"bands\"\n\
    pixels = { value_range = [1000, 1003], bands = [1, 2, 3, 4] }\naugment = { flip = true }\n";

#[test]
fn classes_that_differ_by_one_level_of_the_fourth_band_are_learnt_and_evaluated() {
    let Some(gpus) = Gpus::at_least(1) else {
        return;
    };
    let (bench, side) = (TestBench::new(), SIDE as u16);
    for number in 0..240 {
        let folder = bench.folder.path().join(format!("bands/{}", number % 4));
        let pixel = [1000, 1001, 1002, 1000 + number % 4].map(u16::to_le_bytes);
        let pixels = pixel.concat().repeat(usize::from(side * side));
        let file = tiff(
            (side, side),
            &pixels,
            // TIFF tags: BitsPerSample, SamplesPerPixel, ExtraSamples.
            &[(258, &[16]), (277, &[4]), (338, &[0])],
        );
        fs::create_dir_all(&folder).unwrap();
        fs::write(folder.join(format!("{number}.tif")), file).unwrap();
    }
    let spec = bench.spec(6, |text| {
        let (start, end) = (
            text.find("format").unwrap(),
            text.find("[training]").unwrap(),
        );
        format!(
            "{}{DATA_SETTINGS}image_size = {side}\n{}",
            &text[..start],
            &text[end..]
        )
    });
    let summary = gpus.train(&bench, &spec, 1);
    assert_eq!(summary["test_accuracy"], 1.0, "{summary:#}");

    let mut evaluate = gpus.convoy();
    evaluate.args(["evaluate", summary["checkpoint"].as_str().unwrap()]);
    evaluate.args(["--data", "bands", "-o", "json"]);
    let output = evaluate.current_dir(&bench.folder).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let evaluation: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(evaluation["accuracy"], 1.0, "{evaluation}");
}
