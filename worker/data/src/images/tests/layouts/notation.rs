//! Choices among readings, specs without a layout, limits, and the encodings of masks.

use convoy_common::spec::DataLayout;
use convoy_common::task::FieldKind;
use serde_json::json;

use super::writers::{self, POLYGON};
use super::{Choices, Files, HEIGHT, ImagesSpec, Set, Target, WIDTH, fs, with_fruit};
use crate::images::layouts::label_studio;
use crate::images::samples::SampleList;
use crate::images::samples::cells::Cell;

fn refusal(set: &Set<'_>, name: &str, target: Target) -> String {
    let read = set.read(&set.root.join(name), target, &Choices::default());
    read.err().unwrap()
}

#[test]
fn each_flag_that_a_refusal_offers_chooses_its_reading() {
    with_fruit(|set| {
        set.images("{i}.png");
        set.table("a.csv", "id,kind,colour", "{i},{c},{s}x");
        set.table("b.csv", "id,sort", "{i},{s}x");
        let refusal = refusal(set, "", Target::Class);
        assert!(
            refusal.contains("--labels a.csv --column kind:")
                && refusal.contains("--labels b.csv:"),
            "{refusal}"
        );
        let choices = Choices {
            labels: Some("a.csv".into()),
            columns: vec!["kind".to_owned()],
            ..Choices::default()
        };
        let read = set.read(set.root, Target::Class, &choices).unwrap();
        assert_eq!(set.difference(&read, Target::Class, false), None);
    });
    with_fruit(|set| {
        set.images("{c}/{i}.png");
        set.put(
            "annotations.json",
            set.coco("{c}/{i}.png", POLYGON).to_string(),
        );
        let choices = Choices {
            layout: Some(DataLayout::ClassFolders),
            ..Choices::default()
        };
        let read = set.read(set.root, Target::Class, &choices).unwrap();
        assert_eq!(set.difference(&read, Target::Class, false), None);
    });
}

#[test]
fn named_file_or_folder_brings_its_dataset_and_a_held_out_one_only_itself() {
    with_fruit(|set| {
        set.images("images/{s}/{i}.png");
        set.each("labels/{s}/{i}.txt", |scene| set.yolo(scene));
        set.yaml("data.yaml", "train: images/train\nval: images/val");
        set.grouped("coco/instances_{s}.json", |part| {
            part.coco("{i}.png", POLYGON).to_string()
        });
        for (name, part) in [
            ("data.yaml", set.clone()),
            ("images/train", set.clone()),
            ("coco/instances_train.json", set.clone()),
            ("coco/instances_val.json", set.test()),
            ("images/val", set.test()),
        ] {
            let read = set.read(&set.root.join(name), Target::Boxes, &Choices::default());
            let has_splits = part.scenes.len() == set.scenes.len();
            assert_eq!(
                part.difference(&read.unwrap(), Target::Boxes, has_splits),
                None,
                "{name}"
            );
        }
    });
}

#[test]
fn classes_in_two_unicode_forms_are_one() {
    with_fruit(|set| {
        let named = |name: &str| Set {
            names: ["apple", name, "plum"].map(String::from).into(),
            ..set.clone()
        };
        named("lim\u{f3}n").train().images("{c}/{i}.png");
        named("limo\u{301}n").test().images("{c}/{i}.png");
        let read = set
            .read(set.root, Target::Class, &Choices::default())
            .unwrap();
        assert_eq!(
            read.splits.train.class_names(),
            ["apple", "lim\u{f3}n", "plum"]
        );
    });
}

#[test]
fn commands_refuse_what_a_spec_without_a_layout_misreads_and_its_workers_go_on() {
    type Case = (fn(&Set<'_>), &'static str, usize);
    let cases: [Case; 3] = [
        (
            |set| set.images("{s}_images/{i}.png"),
            "look like splits",
            33,
        ),
        (
            |set| set.table("metadata.csv", "file_name,label,category", "{i}.png,,{c}"),
            "line 2: there is no label",
            33,
        ),
        (
            |set| set.table("metadata.csv", "file_name,label", "{i}.png,{c},ripe"),
            "line 2: it has 3 cells",
            33,
        ),
    ];
    for (writer, refusal, samples) in cases {
        with_fruit(|set| {
            writer(set);
            if set.root.join("metadata.csv").exists() {
                set.images("{i}.png");
            }
            let images = ImagesSpec::new(set.root.into(), Some(set.root.into()));
            let error = set.read_spec(images.clone(), Target::Class).err().unwrap();
            assert!(error.contains(refusal), "{error}");
            assert_eq!(
                crate::open(&images.into(), None).unwrap().train.len(),
                samples
            );
        });
    }
}

#[test]
fn list_with_absolute_paths_finds_the_masks_of_its_images() {
    with_fruit(|set| {
        set.images("images/{i}.png");
        set.masks("masks/{i}.png");
        set.table(
            "{s}.txt",
            "",
            &format!("{}/images/{{i}}.png", set.root.display()),
        );
        let images = ImagesSpec::new(set.root.join("train.txt"), Some(set.root.join("val.txt")));
        let read = set.read_spec(images, Target::Mask).unwrap();
        assert_eq!(set.difference(&read, Target::Mask, true), None);
    });
}

#[test]
fn masks_in_class_folders_are_not_taken_for_images() {
    for (images, masks) in [
        ("{c}/{i}.png", "{c}/{i}_mask.png"),
        ("{c}/images/{i}.png", "{c}/masks/{i}.png"),
    ] {
        with_fruit(|set| {
            set.images(images);
            set.masks(masks);
            let choices = Choices {
                layout: Some(DataLayout::ClassFolders),
                ..Choices::default()
            };
            let read = set.read(set.root, Target::Class, &choices).unwrap();
            assert_eq!(set.difference(&read, Target::Class, false), None);
        });
    }
}

#[test]
fn row_numbers_are_not_taken_for_the_names_of_images() {
    with_fruit(|set| {
        let number = |scene: &super::Scene| scene.id[2..].parse::<usize>().unwrap();
        let png = super::encoded(&set.scenes[0].mask().into(), super::ImageFormat::Png);
        (0..set.scenes.len()).for_each(|number| set.put(&format!("img/{number}.png"), &png));
        set.table_with("df.csv", ",id,species", |scene| {
            format!("{},{},{{c}}", 32 - number(scene), number(scene))
        });
        let read = set
            .read(set.root, Target::Class, &Choices::default())
            .unwrap();
        assert_eq!(read.images.labels.image_column.as_deref(), Some("id"));
    });
}

#[test]
fn missing_image_is_refused_or_counted_and_never_taken_from_another_folder() {
    with_fruit(|set| {
        set.images("{c}/{i}.png");
        set.table("metadata.csv", "file_name,label", "{c}/{i}.png,{c}");
        fs::rename(
            set.root.join("apple/im000.png"),
            set.root.join("lime/im000.png"),
        )
        .unwrap();
        assert!(refusal(set, "", Target::Class).contains("line 2: there is no file"));
        let task = set.task(Target::Class);
        let found = Files::default().recognise(set.root, &task, &Choices::default());
        let mut images = found.unwrap().images;
        images.labels.skip_missing = true;
        let read = set.read_spec(images, Target::Class).unwrap();
        assert!(
            read.notes.contains("1 image named but not found"),
            "{}",
            read.notes
        );
        assert_eq!(read.splits.train.len() + read.splits.test.len(), 32);
    });
}

#[test]
fn tables_past_their_limits_are_refused_in_few_words() {
    for (text, reason) in [
        ("a,".repeat(200_000), "columns, and a table at most"),
        ("a".repeat(17 << 20), "a line of a table at most"),
    ] {
        with_fruit(|set| {
            set.images("{i}.png");
            set.put("labels.csv", text);
            let refusal = refusal(set, "", Target::Class);
            assert!(
                refusal.contains(reason) && refusal.len() < 300,
                "{refusal:.300}"
            );
        });
    }
}

#[test]
fn damaged_member_of_a_zip_archive_is_named() {
    with_fruit(|set| {
        set.images("loose/{c}/{i}.png");
        let mut zip = writers::zip(&set.root.join("loose"));
        zip[100] ^= 1;
        set.put("a.zip", zip);
        let path = set.root.join("a.zip");
        let splits = crate::open(&ImagesSpec::new(path.clone(), Some(path)).into(), None).unwrap();
        let error = splits.train.get(0, None).unwrap_err().to_string();
        assert!(error.contains("a.zip/apple/im000.png"), "{error}");
        assert!(splits.train.get(1, None).is_ok());
    });
}

/// The columns and rows in which a mask has the object.
fn extent(mask: &[f32]) -> (usize, [usize; 2]) {
    let first = mask.iter().position(|value| *value == 1.0).unwrap();
    let count = mask.iter().filter(|value| **value == 1.0).count();
    (count, [first % WIDTH as usize, first / WIDTH as usize])
}

#[test]
fn compressed_run_lengths_of_coco_are_read() {
    with_fruit(|set| {
        let one = set.only(|scene| scene.id == "im000");
        one.images("{i}.png");
        let mut coco = one.coco("{i}.png", POLYGON);
        // The lengths 35, 4, 12, 4, 12, 2 and 315.
        let outline = json!({"size": [HEIGHT, WIDTH], "counts": "S14<00N_9"});
        coco["annotations"] = json!([{"image_id": 0, "category_id": 1, "segmentation": outline}]);
        one.put("a.json", coco.to_string());
        let path = set.root.join("a.json");
        let read = set
            .read_spec(ImagesSpec::new(path.clone(), Some(path)), Target::Mask)
            .unwrap();
        assert_eq!(
            extent(&read.splits.train.get(0, None).unwrap().fields[0]),
            (10, [2, 3])
        );
    });
}

#[test]
fn brush_masks_of_label_studio_are_read() {
    let number = |value: u32, bits: usize| format!("{value:0bits$b}");
    let run =
        |pixels: u32, value| "111".to_owned() + &number(4 * pixels - 1, 16) + &number(value, 8);
    let header = number(4 * WIDTH * HEIGHT, 32) + &number(7, 5) + "0010001101111111";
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
    let annotation =
        label_studio::regions(&[result], &mut SampleList::new(path, path, true).labels);
    let Ok(Cell::Regions(regions)) = annotation.unwrap().cell(&kind, path) else {
        panic!("a mask has regions");
    };
    assert_eq!(
        extent(&regions.draw((WIDTH, HEIGHT), &kind).unwrap()),
        (7, [5, 1])
    );
}
