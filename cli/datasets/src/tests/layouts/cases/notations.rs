//! Files as other programs and people write them: titles, floats for integers, numbers in quotes.
//! Each is read, or refused for its true cause.

use convoy_data::images::sheet::Sheet;
use convoy_data::{Files, ImagesError};
use serde_json::Value;

use super::*;

fn write_titled(dataset: &TestDataset<'_>, title: &str, header: &str, row: &str) {
    dataset.write_images("images/{i}.png");
    dataset.write_table("labels.csv", &format!("{title}\n{header}"), row);
}

fn write_split_column(dataset: &TestDataset<'_>, column: &str, [train, test]: [&str; 2]) {
    dataset.write_images("{i}.png");
    dataset.write_table_with("labels.csv", &format!("file,label,{column}"), |example| {
        let split = if example.is_test { test } else { train };
        format!("{{i}}.png,{{c}},{split}")
    });
}

#[test]
fn titles_are_skipped() {
    check(&[
        ("title", Class, NoSplits("is in line 2"), |dataset| {
            write_titled(dataset, "Fruit 2024", "file_name,label", "{i}.png,{c}");
        }),
        ("padded title", Class, NoSplits("is in line 4"), |dataset| {
            write_titled(
                dataset,
                "Fruit, all;\nExported;May\n;",
                "file;label",
                "{i}.png;{c}",
            );
        }),
        (
            "title above other names",
            Class,
            NoSplits("is in line 3"),
            |dataset| {
                write_titled(dataset, "Fruit,\n", "id,kind", "{i},{c}");
            },
        ),
    ]);
}

#[test]
fn empty_tables_are_called_empty() {
    check(&[
        (
            "no labels",
            Class,
            Rejected(r#"the column "label" of "labels.csv" is empty;"#),
            |dataset| {
                dataset.write_images("{i}.png");
                dataset.write_table("labels.csv", "file_name,label", "{i}.png,");
            },
        ),
        (
            "only markers",
            Class,
            Rejected(r#"is empty apart from "NA""#),
            |dataset| {
                dataset.write_images("{i}.png");
                dataset.write_table("labels.csv", "file_name,label", "{i}.png,NA");
            },
        ),
        (
            "only a header",
            Class,
            Rejected(r#""labels.csv" has no rows"#),
            |dataset| {
                dataset.write_images("{i}.png");
                dataset.write("labels.csv", "file_name,label\n");
            },
        ),
        (
            "only a header, and no images",
            Class,
            Rejected(r#""labels.csv" has no rows"#),
            |dataset| dataset.write("labels.csv", "file_name,label\n"),
        ),
        (
            "other images",
            Class,
            Rejected("has no column with the images' file names"),
            |dataset| {
                dataset.write_images("{i}.png");
                dataset.write("labels.csv", "file_name,label\nx.png,cat\n");
            },
        ),
    ]);
}

#[test]
fn split_column_that_marks_only_test_rows_is_used_or_named() {
    const USED: &str = "are used as the training split";
    check(&[
        ("empty", Class, WithSplits(USED), |dataset| {
            write_split_column(dataset, "split", ["", "test"]);
        }),
        ("marker", Class, WithSplits(USED), |dataset| {
            write_split_column(dataset, "split", ["NA", "val"]);
        }),
        ("flag", Class, WithSplits(USED), |dataset| {
            write_split_column(dataset, "is_test", ["", "1"]);
        }),
        (
            "unusual name",
            Class,
            NoSplits(r#""usage" looks like a split column"#),
            |dataset| {
                write_split_column(dataset, "usage", ["", "test"]);
            },
        ),
        (
            "cross",
            Class,
            NoSplits(r#""holdout" looks like a split column"#),
            |dataset| {
                write_split_column(dataset, "holdout", ["", "x"]);
            },
        ),
    ]);
}

/// Writes the classes as `numpy.savetxt` does.
fn write_float_yolo(dataset: &TestDataset<'_>) {
    dataset.write_images("images/{s}/{i}.png");
    dataset.write_each("labels/{s}/{i}.txt", |example| {
        let text = dataset.yolo(example);
        let lines = text
            .lines()
            .map(|line| line.replacen(' ', ".000000000000000000e+00 ", 1));
        Vec::from_iter(lines).join("\n")
    });
}

const YOLO_SPLITS: &str = "train: images/train\nval: images/val";

#[test]
fn class_indexes_may_be_written_as_floats() {
    const NOTE: &str = "(data.labels.numeric_labels)";
    check(&[
        ("without names", Boxes, WithSplits(NOTE), write_float_yolo),
        ("with names", Boxes, WithSplits(NOTE), |dataset| {
            write_float_yolo(dataset);
            dataset.write_yaml("data.yaml", YOLO_SPLITS);
        }),
        ("table", Class, NoSplits(NOTE), |dataset| {
            dataset.write_images("{i}.png");
            dataset.write_table("labels.csv", "file,label", "{i}.png,{n}.00");
        }),
    ]);
}

#[test]
fn without_numeric_labels_floats_stay_names_unless_there_is_a_class_list() {
    with_dataset(|dataset| {
        write_float_yolo(dataset);
        let read = dataset.read(dataset.root, Boxes, &LayoutChoices::default());
        let mut images = read.unwrap().images;
        images.labels.numeric_labels = false;
        let read = dataset.read_spec(images.clone(), Boxes).unwrap();
        assert_eq!(
            read.splits.train.class_names()[1],
            "1.000000000000000000e+00"
        );
        assert!(
            read.notes.contains("numeric_labels = true"),
            "{}",
            read.notes
        );

        dataset.write("classes.txt", dataset.class_names.join("\n"));
        images.labels.class_names = Some("classes.txt".into());
        let read = dataset.read_spec(images, Boxes).unwrap();
        assert_eq!(dataset.mismatch(&read, Boxes, true), None);
    });
}

#[test]
fn no_break_spaces_in_yaml_are_named() {
    fn write(dataset: &TestDataset<'_>, yaml: &str) {
        write_yolo(dataset, "images/{s}", "labels/{s}");
        dataset.write("data.yaml", yaml.replace('~', "\u{a0}"));
    }
    check(&[
        (
            "after all colons",
            Boxes,
            Rejected("line 1 has U+00A0"),
            |dataset| {
                write(
                    dataset,
                    "train:~images/train\nval:~images/val\nnames:~[apple, lime, plum]",
                );
            },
        ),
        (
            "as indentation",
            Boxes,
            Rejected("line 4 has U+00A0"),
            |dataset| {
                write(
                    dataset,
                    &format!("{YOLO_SPLITS}\nnames:\n~~0: apple\n~~1: lime\n~~2: plum"),
                );
            },
        ),
        ("in a comment", Boxes, WithSplits(""), |dataset| {
            write(
                dataset,
                &format!("# fruit:~all\n{YOLO_SPLITS}\nnames: [apple, lime, plum]"),
            );
        }),
    ]);
}

/// Changes each annotation. The text `"nan"` becomes Python's bare `NaN`.
fn write_coco(dataset: &TestDataset<'_>, outline: writers::OutlineEncoder, change: fn(&mut Value)) {
    dataset.write_images("{i}.png");
    let mut coco = dataset.coco("{i}.png", outline);
    coco["annotations"]
        .as_array_mut()
        .unwrap()
        .iter_mut()
        .for_each(change);
    dataset.write(
        "annotations.json",
        coco.to_string().replace("\"nan\"", "NaN"),
    );
}

fn quote_numbers(value: &mut Value) {
    if let Some(items) = value.as_array_mut() {
        items.iter_mut().for_each(quote_numbers);
    } else if let Some(keys) = value.as_object_mut() {
        keys.values_mut().for_each(quote_numbers);
    } else if value.is_number() {
        *value = value.to_string().into();
    }
}

#[test]
fn coco_may_have_nan_bare_polygons_and_numbers_in_quotes() {
    check(&[
        ("NaN as area", Boxes, NoSplits(""), |dataset| {
            write_coco(dataset, POLYGON, |object| object["area"] = "nan".into());
        }),
        ("bare polygon", Mask, NoSplits(""), |dataset| {
            write_coco(dataset, POLYGON, |object| {
                object["segmentation"] = object["segmentation"][0].take();
            });
        }),
        ("quoted boxes", Boxes, NoSplits(""), |dataset| {
            write_coco(dataset, POLYGON, quote_numbers);
        }),
        ("quoted polygons", Mask, NoSplits(""), |dataset| {
            write_coco(dataset, POLYGON, quote_numbers);
        }),
        ("quoted runs", Mask, NoSplits(""), |dataset| {
            write_coco(dataset, writers::RUNS, quote_numbers);
        }),
        (
            "NaN in a box",
            Boxes,
            Rejected("annotations[0].bbox[2]: a coordinate is missing"),
            |dataset| {
                write_coco(dataset, POLYGON, |object| object["bbox"][2] = "nan".into());
            },
        ),
        (
            "word in a polygon",
            Mask,
            Rejected(r#"annotations[0].segmentation: "x" is not a number"#),
            |dataset| {
                write_coco(dataset, POLYGON, |object| {
                    object["segmentation"][0][1] = "x".into()
                });
            },
        ),
    ]);
}

#[test]
fn other_json_formats_may_have_nan_and_numbers_in_quotes() {
    check(&[
        ("LabelMe", Boxes, NoSplits(""), |dataset| {
            dataset.write_images("{i}.png");
            dataset.write_each("{i}.json", |example| {
                let mut file: Value = serde_json::from_str(&dataset.labelme(example)).unwrap();
                quote_numbers(&mut file);
                file.to_string()
            });
        }),
        ("JSON lines", Class, NoSplits(""), |dataset| {
            dataset.write_images("{i}.png");
            let row = r#"{"file_name": "{i}.png", "label": "{c}", "weight": NaN}"#;
            dataset.write_table("metadata.jsonl", "", row);
        }),
    ]);
}

#[test]
fn error_in_a_json_list_is_reported_in_its_line_and_not_at_an_earlier_nan() {
    with_dataset(|dataset| {
        dataset.write("labels.json", "[\n{\"a\": NaN},\n{\"a\": 1},\n{\"a\" 2}\n]");
        let path = dataset.root.join("labels.json");
        let error = Sheet::open(&Files::default(), &path, true).err().unwrap();
        assert!(
            matches!(error, ImagesError::Manifest { line: 4, .. }),
            "{error}"
        );
    });
}
