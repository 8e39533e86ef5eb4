//! Tests that easily overlooked information (masks, label files, split columns, box angles) is
//! either used or reported. In patterns, `{s}` is the split, `{c}` the class and `{i}` the image
//! id.

use convoy_common::spec::DataLayout;

use super::*;

fn write_masks_next_to_images(test_dataset: &TestDataset<'_>) {
    test_dataset.write_images("{c}/{i}.jpg");
    test_dataset.write_masks("{c}/{i}.png");
}

fn write_day_folders(test_dataset: &TestDataset<'_>) {
    for (day, subset) in [
        ("monday", test_dataset.train()),
        ("friday", test_dataset.test()),
    ] {
        subset.write_images(&format!("{day}/{{i}}.png"));
        subset.write_table(&format!("{day}/{{i}}.txt"), "", "{c}");
    }
}

#[test]
fn masks_and_label_files_in_class_folders_are_used_or_reported() {
    check(&[
        (
            "masks by extension",
            Mask,
            NoSplits(""),
            write_masks_next_to_images,
        ),
        (
            "folder of masks beside those of the photos",
            Mask,
            NoSplits(""),
            |test_dataset| {
                test_dataset.write_images("{c}/{i}.jpg");
                test_dataset.write_masks("masks/{i}.png");
            },
        ),
        (
            "label files",
            Class,
            Rejected("--layout class_folders"),
            write_day_folders,
        ),
        (
            "label files that agree",
            Class,
            NoSplits(".txt"),
            |test_dataset| {
                test_dataset.write_images("{c}/{i}.png");
                test_dataset.write_table("{c}/{i}.txt", "", "{c}");
            },
        ),
    ]);
    for (layout, write) in [
        (
            DataLayout::ClassFolders,
            write_masks_next_to_images as fn(&TestDataset<'_>),
        ),
        (DataLayout::PairedFiles, write_day_folders),
    ] {
        with_dataset(|test_dataset| {
            write(test_dataset);
            let choices = LayoutChoices {
                layout: Some(layout),
                ..LayoutChoices::default()
            };
            let read = test_dataset
                .read(test_dataset.root, Class, &choices)
                .unwrap();
            assert_eq!(test_dataset.mismatch(&read, Class, false), None);
        });
    }
}

fn write_split_column(test_dataset: &TestDataset<'_>, values: [&str; 3]) {
    test_dataset.write_images("images/{i}.png");
    test_dataset.write_table_with("labels.csv", "file,label,split", |example| {
        let index = if example.is_test {
            2
        } else {
            example.class() % 2
        };
        format!("{{i}}.png,{{c}},{}", values[index])
    });
}

#[test]
fn split_columns_are_used_or_reported() {
    check(&[
        ("spellings", Class, WithSplits(""), |test_dataset| {
            write_split_column(test_dataset, ["train", "Training", "test"])
        }),
        (
            "numbers",
            Class,
            NoSplits("split_column = \"split\""),
            |test_dataset| write_split_column(test_dataset, ["0", "1", "2"]),
        ),
    ]);
}

/// The box (left, top, width, height) that equals `object` after a 90-degree rotation.
fn rotated_box(object: [u32; 5]) -> [f64; 4] {
    let [_, x, y, w, h] = object.map(f64::from);
    [x + (w - h) / 2.0, y + (h - w) / 2.0, h, w]
}

fn write_coco(test_dataset: &TestDataset<'_>, edit: fn(&mut serde_json::Value, [u32; 5])) {
    test_dataset.write_images("images/{i}.png");
    let mut file = test_dataset.coco("{i}.png", |_| json!([]));
    for (index, object) in test_dataset
        .examples
        .iter()
        .flat_map(|example| &example.objects)
        .enumerate()
    {
        edit(&mut file["annotations"][index], *object);
    }
    test_dataset.write("annotations.json", file.to_string());
}

fn write_voc(test_dataset: &TestDataset<'_>, content: fn([f64; 4]) -> String) {
    test_dataset.write_images("images/{i}.png");
    test_dataset.write_each("labels/{i}.xml", |example| {
        let objects = test_dataset.object_lines(example, |name, object| {
            format!(
                "<object><name>{name}</name>{}</object>",
                content(rotated_box(object))
            )
        });
        format!("<annotation>{objects}</annotation>")
    });
}

const ROTATIONS: &[Case] = &[
    ("CVAT's COCO", Boxes, NoSplits(""), |test_dataset| {
        write_coco(test_dataset, |annotation, object| {
            annotation["bbox"] = json!(rotated_box(object));
            annotation["attributes"] = json!({"rotation": 90.0});
        })
    }),
    (
        "COCO with an angle",
        Boxes,
        NoSplits("rotation in \"angle\""),
        |test_dataset| {
            write_coco(test_dataset, |annotation, _| {
                annotation["angle"] = json!(0.5)
            })
        },
    ),
    ("CVAT's VOC", Boxes, NoSplits(""), |test_dataset| {
        write_voc(test_dataset, |[x, y, w, h]| {
            format!(
                "<bndbox><xmin>{x}</xmin><ymin>{y}</ymin><xmax>{}</xmax><ymax>{}</ymax></bndbox><attributes><attribute><name>rotation</name><value>90</value></attribute></attributes>",
                x + w,
                y + h
            )
        })
    }),
    ("roLabelImg", Boxes, NoSplits(""), |test_dataset| {
        write_voc(test_dataset, |[x, y, w, h]| {
            format!(
                "<robndbox><cx>{}</cx><cy>{}</cy><w>{w}</w><h>{h}</h><angle>1.570796</angle></robndbox>",
                x + w / 2.0,
                y + h / 2.0
            )
        })
    }),
    (
        "VOC with an angle",
        Boxes,
        NoSplits("rotation in \"angle\""),
        |test_dataset| {
            test_dataset.write_images("{i}.png");
            test_dataset.write_each("{i}.xml", |example| {
                test_dataset
                    .voc(example)
                    .replace("<xmin>", "<angle>9</angle><xmin>")
            });
        },
    ),
    (
        "LabelMe",
        Boxes,
        NoSplits("rotation in \"rotation\""),
        |test_dataset| {
            test_dataset.write_images("{i}.png");
            test_dataset.write_each("{i}.json", |example| {
                test_dataset
                    .labelme(example)
                    .replace("\"points\"", "\"rotation\":9,\"points\"")
            });
        },
    ),
    (
        "table",
        Boxes,
        NoSplits("rotation in \"theta\""),
        |test_dataset| {
            test_dataset.write_images("{i}.png");
            test_dataset.write_table_with("labels.csv", "file,class,x,y,w,h,theta", |example| {
                test_dataset.object_lines(example, |name, [_, x, y, w, h]| {
                    format!("{{i}}.png,{name},{x},{y},{w},{h},9")
                })
            });
        },
    ),
];

#[test]
fn rotations_are_applied_or_reported() {
    check(ROTATIONS);
}

#[test]
fn yaml_is_read_as_pyyaml_reads_it() {
    for names in [
        "names: [apple, lime, plum]# fruit",
        "names: ['apple',\n'lime',\n'plum'\n]",
        "names:\n- 'apple'# red\n- lime\n- plum",
        "names: [old]\nnames: [apple, lime, plum]",
        "one: &a apple\nall: &b [*a, lime, plum]\nnames: *b",
        "base: &b {names: [apple, lime, plum], val: none}\n<<: *b",
        "names: {0: apple, 01: lime, 2: plum}\ndownload: |\n  last line",
        "names: !!python/tuple [apple, lime, plum]",
    ] {
        with_dataset(|test_dataset| {
            write_yolo(test_dataset, "images/{s}", "labels/{s}");
            test_dataset.write(
                "data.yaml",
                format!("train: images/train\nval: images/val\n{names}"),
            );
            let read = test_dataset
                .read(test_dataset.root, Boxes, &LayoutChoices::default())
                .unwrap();
            assert_eq!(
                read.splits.train.class_names(),
                test_dataset.class_names,
                "{names}"
            );
            assert_eq!(test_dataset.mismatch(&read, Boxes, true), None);
        });
    }
}
