//! Edge cases of dataset layouts: choosing among interpretations, specs without a layout, size
//! limits and mask encodings. In patterns, `{s}` is the split, `{c}` the class and `{i}` the image
//! id.

use convoy_common::spec::DataLayout;
use convoy_common::task::FieldKind;
use convoy_data::files::Audit;
use convoy_data::images::layouts::label_studio;
use convoy_data::images::samples::SampleList;
use convoy_data::images::samples::cells::Cell;
use serde_json::json;

use super::writers::{self, POLYGON};
use super::{
    Files, HEIGHT, ImagesSpec, LayoutChoices, Target, TestDataset, WIDTH, fs, with_dataset,
};

fn read_error(test_dataset: &TestDataset<'_>, name: &str, target: Target) -> String {
    let read = test_dataset.read(
        &test_dataset.root.join(name),
        target,
        &LayoutChoices::default(),
    );
    read.err().unwrap()
}

#[test]
fn flags_suggested_by_an_error_select_their_interpretation() {
    with_dataset(|test_dataset| {
        test_dataset.write_images("{i}.png");
        test_dataset.write_table("a.csv", "id,kind,colour", "{i},{c},{s}x");
        test_dataset.write_table("b.csv", "id,sort", "{i},{s}x");
        let error = read_error(test_dataset, "", Target::Class);
        assert!(
            error.contains("--labels a.csv --column kind:") && error.contains("--labels b.csv:"),
            "{error}"
        );
        let choices = LayoutChoices {
            labels: Some("a.csv".into()),
            columns: vec!["kind".to_owned()],
            ..LayoutChoices::default()
        };
        let read = test_dataset
            .read(test_dataset.root, Target::Class, &choices)
            .unwrap();
        assert_eq!(test_dataset.mismatch(&read, Target::Class, false), None);
    });
    with_dataset(|test_dataset| {
        test_dataset.write_images("{c}/{i}.png");
        test_dataset.write(
            "annotations.json",
            test_dataset.coco("{c}/{i}.png", POLYGON).to_string(),
        );
        let choices = LayoutChoices {
            layout: Some(DataLayout::ClassFolders),
            ..LayoutChoices::default()
        };
        let read = test_dataset
            .read(test_dataset.root, Target::Class, &choices)
            .unwrap();
        assert_eq!(test_dataset.mismatch(&read, Target::Class, false), None);
    });
}

#[test]
fn training_path_selects_the_whole_dataset_and_held_out_path_only_its_split() {
    with_dataset(|test_dataset| {
        test_dataset.write_images("images/{s}/{i}.png");
        test_dataset.write_each("labels/{s}/{i}.txt", |example| test_dataset.yolo(example));
        test_dataset.write_yaml("data.yaml", "train: images/train\nval: images/val");
        test_dataset.write_grouped("coco/instances_{s}.json", |subset| {
            subset.coco("{i}.png", POLYGON).to_string()
        });
        for (name, subset) in [
            ("data.yaml", test_dataset.clone()),
            ("images/train", test_dataset.clone()),
            ("coco/instances_train.json", test_dataset.clone()),
            ("coco/instances_val.json", test_dataset.test()),
            ("images/val", test_dataset.test()),
        ] {
            let read = test_dataset.read(
                &test_dataset.root.join(name),
                Target::Boxes,
                &LayoutChoices::default(),
            );
            let has_splits = subset.examples.len() == test_dataset.examples.len();
            assert_eq!(
                subset.mismatch(&read.unwrap(), Target::Boxes, has_splits),
                None,
                "{name}"
            );
        }
    });
}

#[test]
fn class_names_in_different_unicode_forms_are_merged() {
    with_dataset(|test_dataset| {
        let with_class = |name: &str| TestDataset {
            class_names: ["apple", name, "plum"].map(String::from).into(),
            ..test_dataset.clone()
        };
        with_class("lim\u{f3}n").train().write_images("{c}/{i}.png");
        with_class("limo\u{301}n")
            .test()
            .write_images("{c}/{i}.png");
        let read = test_dataset
            .read(test_dataset.root, Target::Class, &LayoutChoices::default())
            .unwrap();
        assert_eq!(
            read.splits.train.class_names(),
            ["apple", "lim\u{f3}n", "plum"]
        );
    });
}

#[test]
fn data_misread_without_a_layout_is_rejected_by_commands_but_not_by_workers() {
    type Case = (fn(&TestDataset<'_>), &'static str, usize);
    let cases: [Case; 3] = [
        (
            |test_dataset| test_dataset.write_images("{s}_images/{i}.png"),
            "look like splits",
            33,
        ),
        (
            |test_dataset| {
                test_dataset.write_table("metadata.csv", "file_name,label,category", "{i}.png,,{c}")
            },
            "line 2: there is no label",
            33,
        ),
        (
            |test_dataset| {
                test_dataset.write_table("metadata.csv", "file_name,label", "{i}.png,{c},ripe")
            },
            "line 2: the row has 3 cells",
            33,
        ),
    ];
    for (writer, expected_error, samples) in cases {
        with_dataset(|test_dataset| {
            writer(test_dataset);
            if test_dataset.root.join("metadata.csv").exists() {
                test_dataset.write_images("{i}.png");
            }
            let images = ImagesSpec::new(test_dataset.root.into(), Some(test_dataset.root.into()));
            let error = test_dataset
                .read_spec(images.clone(), Target::Class)
                .err()
                .unwrap();
            assert!(error.contains(expected_error), "{error}");
            assert_eq!(
                convoy_data::open(&images.into(), None).unwrap().train.len(),
                samples
            );
        });
    }
}

#[test]
fn list_with_absolute_paths_finds_the_masks_of_its_images() {
    with_dataset(|test_dataset| {
        test_dataset.write_images("images/{i}.png");
        test_dataset.write_masks("masks/{i}.png");
        test_dataset.write_table(
            "{s}.txt",
            "",
            &format!("{}/images/{{i}}.png", test_dataset.root.display()),
        );
        let images = ImagesSpec::new(
            test_dataset.root.join("train.txt"),
            Some(test_dataset.root.join("val.txt")),
        );
        let read = test_dataset.read_spec(images, Target::Mask).unwrap();
        assert_eq!(test_dataset.mismatch(&read, Target::Mask, true), None);
    });
}

#[test]
fn masks_in_class_folders_are_not_mistaken_for_images() {
    for (images, masks) in [
        ("{c}/{i}.png", "{c}/{i}_mask.png"),
        ("{c}/images/{i}.png", "{c}/masks/{i}.png"),
    ] {
        with_dataset(|test_dataset| {
            test_dataset.write_images(images);
            test_dataset.write_masks(masks);
            let choices = LayoutChoices {
                layout: Some(DataLayout::ClassFolders),
                ..LayoutChoices::default()
            };
            let read = test_dataset
                .read(test_dataset.root, Target::Class, &choices)
                .unwrap();
            assert_eq!(test_dataset.mismatch(&read, Target::Class, false), None);
        });
    }
}

#[test]
fn row_numbers_are_not_mistaken_for_image_names() {
    with_dataset(|test_dataset| {
        let number = |example: &super::Example| example.id[2..].parse::<usize>().unwrap();
        let png = super::encode_image(
            &test_dataset.examples[0].mask().into(),
            super::ImageFormat::Png,
        );
        (0..test_dataset.examples.len())
            .for_each(|number| test_dataset.write(&format!("img/{number}.png"), &png));
        test_dataset.write_table_with("df.csv", ",id,species", |example| {
            format!("{},{},{{c}}", 32 - number(example), number(example))
        });
        let read = test_dataset
            .read(test_dataset.root, Target::Class, &LayoutChoices::default())
            .unwrap();
        assert_eq!(read.images.labels.image_column.as_deref(), Some("id"));
    });
}

#[test]
fn missing_image_is_rejected_or_skipped_but_never_taken_from_another_folder() {
    with_dataset(|test_dataset| {
        test_dataset.write_images("{c}/{i}.png");
        test_dataset.write_table("metadata.csv", "file_name,label", "{c}/{i}.png,{c}");
        fs::rename(
            test_dataset.root.join("apple/im000.png"),
            test_dataset.root.join("lime/im000.png"),
        )
        .unwrap();
        assert!(read_error(test_dataset, "", Target::Class).contains("line 2: there is no file"));
        let task = test_dataset.task(Target::Class);
        let recognised = crate::recognise(
            &Files::default(),
            test_dataset.root,
            &task,
            &LayoutChoices::default(),
        );
        let mut images = recognised.unwrap().images;
        images.labels.skip_missing = true;
        let read = test_dataset.read_spec(images, Target::Class).unwrap();
        assert!(
            read.notes.contains("1 image skipped (file not found)"),
            "{}",
            read.notes
        );
        assert_eq!(read.splits.train.len() + read.splits.test.len(), 32);
    });
}

#[test]
fn oversized_tables_are_rejected_with_a_short_message() {
    for (text, reason) in [
        ("a,".repeat(200_000), "a table can have at most"),
        ("a".repeat(17 << 20), "a line must be at most"),
    ] {
        with_dataset(|test_dataset| {
            test_dataset.write_images("{i}.png");
            test_dataset.write("labels.csv", text);
            let error = read_error(test_dataset, "", Target::Class);
            assert!(error.contains(reason) && error.len() < 300, "{error:.300}");
        });
    }
}

#[test]
fn error_names_the_damaged_zip_entry() {
    with_dataset(|test_dataset| {
        test_dataset.write_images("loose/{c}/{i}.png");
        let mut zip = writers::zip(&test_dataset.root.join("loose"));
        zip[100] ^= 1;
        test_dataset.write("a.zip", zip);
        let path = test_dataset.root.join("a.zip");
        let splits =
            convoy_data::open(&ImagesSpec::new(path.clone(), Some(path)).into(), None).unwrap();
        let error = splits.train.get(0, None).unwrap_err().to_string();
        assert!(error.contains("a.zip/apple/im000.png"), "{error}");
        assert!(splits.train.get(1, None).is_ok());
    });
}

/// The number of foreground pixels, and the column and row of the first one.
fn foreground(mask: &[f32]) -> (usize, [usize; 2]) {
    let first = mask.iter().position(|value| *value == 1.0).unwrap();
    let count = mask.iter().filter(|value| **value == 1.0).count();
    (count, [first % WIDTH as usize, first / WIDTH as usize])
}

#[test]
fn compressed_run_lengths_of_coco_are_read() {
    with_dataset(|test_dataset| {
        let single = test_dataset.filter(|example| example.id == "im000");
        single.write_images("{i}.png");
        let mut coco = single.coco("{i}.png", POLYGON);
        // Encodes the run lengths 35, 4, 12, 4, 12, 2 and 315.
        let outline = json!({"size": [HEIGHT, WIDTH], "counts": "S14<00N_9"});
        coco["annotations"] = json!([{"image_id": 0, "category_id": 1, "segmentation": outline}]);
        single.write("a.json", coco.to_string());
        let path = test_dataset.root.join("a.json");
        let read = test_dataset
            .read_spec(ImagesSpec::new(path.clone(), Some(path)), Target::Mask)
            .unwrap();
        assert_eq!(
            foreground(&read.splits.train.get(0, None).unwrap().fields[0]),
            (10, [2, 3])
        );
    });
}

#[test]
fn brush_masks_of_label_studio_are_read() {
    let binary = |value: u32, bits: usize| format!("{value:0bits$b}");
    let run =
        |pixels: u32, value| "111".to_owned() + &binary(4 * pixels - 1, 16) + &binary(value, 8);
    let header = binary(4 * WIDTH * HEIGHT, 32) + &binary(7, 5) + "0010001101111111";
    let bits = header + &run(WIDTH + 5, 0) + &run(7, 255) + &run(WIDTH * (HEIGHT - 1) - 12, 0);
    let byte = |bits: &[u8]| {
        u8::from_str_radix(&format!("{:0<8}", str::from_utf8(bits).unwrap()), 2).unwrap()
    };
    let value =
        json!({"rle": Vec::from_iter(bits.as_bytes().chunks(8).map(byte)), "brushlabels": ["a"]});
    let result = json!({"original_width": WIDTH, "original_height": HEIGHT, "value": value});
    let (path, kind) = (
        std::path::Path::new("a"),
        FieldKind::Instances { ignore: None },
    );
    let audit = &Audit::default();
    let annotation = label_studio::parse_regions(
        audit,
        &[result],
        &mut SampleList::new(audit, path, path, true).labels,
    );
    let Ok(Cell::Regions(regions)) = annotation.unwrap().to_cell(audit, &kind, path) else {
        panic!("a mask has regions");
    };
    assert_eq!(
        foreground(&regions.draw((WIDTH, HEIGHT), &kind).unwrap()),
        (7, [5, 1])
    );
}
