//! `convoy new` and `convoy validate` on folders of images.

use std::fs;

use convoy_network::example;
use image::{GrayImage, Luma, Rgb, RgbImage};
use serde_json::json;

use crate::fixture::Place;

/// A folder `photos` with 30 images of each of two classes.
#[expect(clippy::unwrap_used, reason = "a test that can't go on should panic")]
fn with_photos() -> Place {
    let place = Place::new();
    for (class, red) in [("ants", 200), ("bees", 20)] {
        let folder = place.path().join("photos").join(class);
        fs::create_dir_all(&folder).unwrap();
        for number in 0..30 {
            let image = RgbImage::from_pixel(20, 16, Rgb([red, 40, number]));
            image.save(folder.join(format!("{number}.png"))).unwrap();
        }
    }
    place
}

#[test]
fn spec_for_gpus_has_a_shard_for_each_and_the_one_without_workers_is_warned_of() {
    let place = with_photos();
    let validate = |file| place.convoy(&["validate", file, "--no-data", "--workers=2", "--gpus"]);
    let ran = place.convoy(&["new", "photos", "--workers=2", "--gpus", "--out=two.toml"]);
    let expected = "never have more than 2 workers\nnext: convoy run two.toml --workers 2 --gpus";
    assert!(ran.out.contains(expected), "{}{}", ran.out, ran.err);
    let text = fs::read_to_string(place.path().join("two.toml")).unwrap();
    assert!(text.contains("\nprecision = \"bf16\""), "{text}");
    let ran = validate("two.toml");
    assert_eq!((ran.code, ran.err.as_str()), (Some(0), ""));
    assert!(ran.out.contains("2 data shards"), "{}", ran.out);

    place.convoy(&["new", "photos"]);
    let ran = validate("photos.toml");
    assert_eq!(ran.code, Some(0), "{}", ran.err);
    assert!(ran.err.contains("`data_shards = 2`"), "{}", ran.err);
    let ran = place.convoy(&["new", "photos", "--workers=64", "--out=many.toml"]);
    assert!(ran.err.contains("too few for 64 workers"), "{}", ran.err);
    assert!(!place.path().join("many.toml").exists());
}

#[test]
fn spec_is_written_for_a_folder_of_images_and_never_over_another() {
    let place = with_photos();
    let ran = place.convoy(&["new", "photos"]);
    assert_eq!((ran.code, ran.err.lines().count()), (Some(0), 1));
    assert!(ran.err.starts_with("warning: model.init is not downloaded"));
    assert!(ran.out.contains("2 classes: ants, bees"), "{}", ran.out);
    let written = fs::read(place.path().join("photos.toml")).unwrap();
    assert!(String::from_utf8_lossy(&written).contains("\nkeep_best = 1 "));
    let ran = place.convoy(&["validate", "photos.toml", "--no-data"]);
    assert_eq!(ran.code, Some(0), "{}", ran.err);
    let ran = place.convoy(&["new", "photos"]);
    assert_eq!(ran.code, Some(1));
    assert!(
        ran.err.contains("name another file with --out"),
        "{}",
        ran.err
    );
    assert_eq!(fs::read(place.path().join("photos.toml")).unwrap(), written);

    let few = place.path().join("few/ants");
    fs::create_dir_all(&few).unwrap();
    for (images, expected) in [
        (0, "there are no images in it"),
        (1, "few holds 1 image: 40 are the least"),
    ] {
        if images > 0 {
            fs::copy(place.path().join("photos/ants/3.png"), few.join("3.png")).unwrap();
        }
        let ran = place.convoy(&["new", "few"]);
        assert!(ran.err.contains(expected), "{}", ran.err);
    }
}

#[test]
fn validation_names_every_image_that_training_would_end_with() {
    let place = with_photos();
    for (name, bytes) in [("ants/3.png", ""), ("bees/7.png", "<html>sign in</html>")] {
        fs::write(place.path().join("photos").join(name), bytes).unwrap();
    }
    let spec = "name = \"photos\"\n[model]\nname = \"small_cnn\"\n[data]\nformat = \"images\"\ntrain = \"photos\"\nimage_size = 16\n\
                [training]\nepochs = 1\nglobal_batch = 32\n[optimizer]\nname = \"sgd\"\nlearning_rate = 0.1\n[checkpoints]\nfolder = \"c\"\n";
    fs::write(place.path().join("job.toml"), spec).unwrap();
    let ran = place.convoy(&["validate", "job.toml"]);
    assert_eq!(ran.code, Some(1), "{}", ran.out);
    for words in [
        "ants/3.png",
        "the file is empty",
        "bees/7.png",
        "2 images can't be decoded",
    ] {
        assert!(ran.err.contains(words), "{}", ran.err);
    }
    let skipped = spec.replace("image_size", "on_broken = \"skip\"\nimage_size");
    fs::write(place.path().join("job.toml"), skipped).unwrap();
    let ran = place.convoy(&["validate", "job.toml"]);
    assert_eq!(ran.code, Some(0), "{}", ran.err);
    assert!(ran.err.contains("ants/3.png"), "{}", ran.err);
    assert!(!ran.err.contains("on_broken"), "it is set: {}", ran.err);
    let ran = place.convoy(&["data", "check", "photos"]);
    assert_eq!(ran.err.matches("on_broken").count(), 1, "{}", ran.err);
}

#[test]
fn masks_with_unknown_classes_get_their_cause_and_its_cure_once() {
    let place = with_photos();
    let path = |name: &str| place.path().join(name);
    fs::rename(path("photos/ants"), path("photos/images")).unwrap();
    fs::create_dir(path("photos/masks")).unwrap();
    for number in 0..30 {
        let mask = GrayImage::from_pixel(20, 16, Luma([10 + number % 2]));
        let name = format!("photos/masks/{number}.png");
        mask.save(path(&name)).unwrap();
    }
    let mut network = example::description([3, 8, 8], 4);
    network["task"] = json!({"targets": [{"name": "mask", "kind": "mask", "ignore": 255}]});
    network["loss"] = json!({"inputs": [null, null], "calls": [], "output": 0});
    example::write_with_description(&path("net.graph"), &network.to_string(), 3, 4).unwrap();
    // Skipping cures nothing where no sample would be left.
    for on_broken in ["fail", "skip"] {
        let spec = format!(
            "name = 'masks'\nmodel.file = 'net.graph'\ncheckpoints.folder = 'c'\n\
             data = {{ format = 'images', train = 'photos', on_broken = '{on_broken}' }}\n\
             training = {{ epochs = 1, global_batch = 16 }}\n\
             optimizer = {{ name = 'sgd', learning_rate = 0.1 }}"
        );
        fs::write(path("job.toml"), spec).unwrap();
        let ran = place.convoy(&["validate", "job.toml"]);
        let cause = "30 masks can't be used with the network's classes";
        for (words, times) in [
            (cause, 1),
            ("\"ignore\": 11", 1),
            ("--classes", 1),
            ("decoded", 0),
            ("replace", 0),
        ] {
            assert_eq!(ran.err.matches(words).count(), times, "{}", ran.err);
        }
        assert_eq!(ran.code, Some(1), "{}", ran.err);
    }
}
