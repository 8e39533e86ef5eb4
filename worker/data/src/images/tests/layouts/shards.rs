//! Files that belong together, in specs that people wrote themselves.

use convoy_common::spec::DataLayout;

use super::hugging_face::label;
use super::*;

fn shard() -> Vec<u8> {
    with_fruit(|set| {
        set.images("{c}/{i}.png");
        writers::tar(set.root)
    })
}

/// The notes, or the error.
fn messages(set: &Set<'_>, path: &str, layout: Option<DataLayout>) -> String {
    let images = ImagesSpec {
        layout,
        ..ImagesSpec::new(set.root.join(path), None)
    };
    set.read_spec(images, Target::Class)
        .map_or_else(|error| error, |read| read.notes)
}

#[test]
fn gaps_and_second_series_are_named() {
    let shard = shard();
    for (names, expected) in [
        ("a-000000 a-000001 a-000003", "\"a-000002\""),
        ("a-000001 a-000002", "\"a-000000\""),
        ("a-00000-of-00003 a-00002-of-00003", "\"a-00001-of-00003\""),
        ("a-00000-of-00002-5f3e", "\"a-00001-of-00002\""),
        ("a-0-of-1 a-0-of-2 a-1-of-2", "can't be used: 2 series"),
        ("a-0-of-1-5f3e a-0-of-1-77ab", "can't be used: 2 series"),
        ("a-000 a-000000", "warning: 2 series"),
        ("a-1-of-2 a-2-of-2", ""),
        ("a1 a2 a3", ""),
        ("day-20240101 day-20240105", ""),
    ] {
        with_fruit(|set| {
            for name in names.split(' ') {
                set.put(&format!("tar/{name}.tar"), &shard);
                set.parquet(name, &json!({}), label);
            }
            for found in ["tar", "data"].map(|folder| messages(set, folder, None)) {
                assert!(
                    found.contains(expected) && found.is_empty() == expected.is_empty(),
                    "{names}: {found}"
                );
            }
        });
    }
}

#[test]
fn job_that_has_begun_keeps_both_series() {
    with_fruit(|set| {
        set.put("a-0-of-1.tar", shard());
        set.put("a-0-of-2.tar", shard());
        let mut images = ImagesSpec::new(set.root.into(), Some(set.root.into()));
        images.layout = Some(DataLayout::Webdataset);
        let (splits, notes) = Files::default()
            .inspect(&images.into(), None, None, false)
            .unwrap();
        assert_eq!(splits.train.len(), 66);
        assert!(notes.concat().contains("2 series"));
    });
}

#[test]
fn last_shard_is_missed_by_the_list_beside_it() {
    with_fruit(|set| {
        set.put("a-0.tar", shard());
        set.put(
            "_info.json",
            r#"{"splits": {"a": {"filenames": ["a-0.tar", "a-1.tar"]}}}"#,
        );
        assert!(messages(set, "", None).contains("a-1.tar"));
    });
}

#[test]
fn tar_archive_that_ends_early_is_named() {
    let whole = shard();
    let mut archive = tar::Archive::new(&*whole);
    let last = archive
        .entries()
        .unwrap()
        .last()
        .unwrap()
        .unwrap()
        .raw_header_position() as usize;
    for (bytes, expected) in [
        (whole[..last].to_vec(), "probably cut off"),
        (whole[..last + 100].to_vec(), "cut off or damaged"),
        ([&whole[..last], &[0; 20_000]].concat(), "ends early"),
        (whole.repeat(2), "ends early"),
    ] {
        with_fruit(|set| {
            set.put("a.tar", bytes);
            for layout in [None, Some(DataLayout::ClassFolders)] {
                let found = messages(set, "a.tar", layout);
                assert!(found.contains(expected), "{found}");
            }
        });
    }
}

#[test]
fn masks_among_photos_are_named() {
    for masks in [
        "{c}/{i}.png",
        "{c}/{i}.bmp",
        "{c}/{i}_mask.png",
        "out/{i}.png",
    ] {
        with_fruit(|set| {
            set.images("{c}/{i}.jpg");
            set.masks(masks);
            let found = messages(set, "", None);
            assert!(
                found.contains("33 images with the name and the few colours of a mask"),
                "{found}"
            );
        });
    }
}

#[test]
fn formats_that_are_not_read_are_named_with_their_conversion() {
    let flat = with_fruit(|set| {
        set.images("{i}.png");
        writers::tar(set.root)
    });
    for (names, expected) in [
        ("train.tfrecord-00000-of-00001", "is TFRecord"),
        ("train/data-00000-of-00001.arrow", "to_parquet"),
        ("all.h5", "is HDF5"),
        ("apple.tar lime.tar", "archives \"apple.tar\", \"lime.tar\""),
    ] {
        with_fruit(|set| {
            names.split(' ').for_each(|name| set.put(name, &flat));
            let error = set
                .read(set.root, Target::Class, &Choices::default())
                .err()
                .unwrap();
            for found in [error, messages(set, "", None)] {
                assert!(found.contains(expected), "{found}");
            }
        });
    }
}

#[test]
fn tar_shards_with_different_class_lists_are_refused() {
    with_fruit(|set| {
        set.images("loose/{i}.png");
        set.table("loose/{i}.cls", "", "{n}");
        for (name, classes) in [("a-0.tar", "a\nb\nc"), ("a-1.tar", "c\nb\na")] {
            set.put("loose/classes.txt", classes);
            set.put(name, writers::tar(&set.root.join("loose")));
        }
        assert!(messages(set, "a-*.tar", None).contains("with one list of classes"));
    });
}
