//! The likeliest mistakes of a new user: all that Convoy prints for each, and a fix that follows
//! its message. The transcripts are in `mistakes/`, and `mistakes/transcript.rs` has their format.

mod scripts;
mod transcript;

use std::fs;

use harness::{Site, TestFolder, spec, write_dataset};
use image::GrayImage;

use transcript::check_transcript;

/// No cluster listens on this port.
const NO_CLUSTER: &str = "http://127.0.0.1:1";

/// A folder with `tiny.toml` and its `data`, and with `photos` in one folder for each class.
fn image_project() -> TestFolder {
    let folder = TestFolder::new();
    write_dataset(&folder.path().join("data"), 48);
    fs::write(folder.path().join("tiny.toml"), spec(1)).unwrap();
    for (class, brightness) in [("cat", 0), ("dog", 100)] {
        let class_folder = folder.path().join("photos").join(class);
        fs::create_dir_all(&class_folder).unwrap();
        for index in 0..20 {
            let image = GrayImage::from_pixel(8, 8, [brightness + index].into());
            image
                .save(class_folder.join(format!("{index}.png")))
                .unwrap();
        }
    }
    folder
}

#[test]
fn mistakes_in_specs_and_data_are_explained() {
    check_transcript("specs", NO_CLUSTER, image_project);
}

#[test]
fn mistakes_with_local_runs_are_explained() {
    check_transcript("runs", NO_CLUSTER, image_project);
}

#[test]
fn mistakes_on_a_cluster_are_explained() {
    let site = Site::start(&["n1"]);
    check_transcript("cluster", &site.endpoints(), image_project);
}
