//! What files say beside their usual labels: masks, label files, splits, angles.

use convoy_common::spec::DataLayout;

use super::*;

fn beside_photos(set: &Set<'_>) {
    set.images("{c}/{i}.jpg");
    set.masks("{c}/{i}.png");
}

fn days_with_label_files(set: &Set<'_>) {
    for (day, part) in [("monday", set.train()), ("friday", set.test())] {
        part.images(&format!("{day}/{{i}}.png"));
        part.table(&format!("{day}/{{i}}.txt"), "", "{c}");
    }
}

#[test]
fn masks_and_label_files_beside_folders_are_used_or_named() {
    check(&[
        ("masks by extension", Mask, Whole(""), beside_photos),
        (
            "folder of masks beside those of the photos",
            Mask,
            Whole(""),
            |set| {
                set.images("{c}/{i}.jpg");
                set.masks("masks/{i}.png");
            },
        ),
        (
            "label files",
            Class,
            Refused("--layout class_folders"),
            days_with_label_files,
        ),
        ("label files that agree", Class, Whole(".txt"), |set| {
            set.images("{c}/{i}.png");
            set.table("{c}/{i}.txt", "", "{c}");
        }),
    ]);
    for (layout, write) in [
        (DataLayout::ClassFolders, beside_photos as fn(&Set<'_>)),
        (DataLayout::PairedFiles, days_with_label_files),
    ] {
        with_fruit(|set| {
            write(set);
            let choices = Choices {
                layout: Some(layout),
                ..Choices::default()
            };
            let read = set.read(set.root, Class, &choices).unwrap();
            assert_eq!(set.difference(&read, Class, false), None);
        });
    }
}

fn split_column(set: &Set<'_>, values: [&str; 3]) {
    set.images("images/{i}.png");
    set.table_with("labels.csv", "file,label,split", |scene| {
        let index = if scene.is_test { 2 } else { scene.class() % 2 };
        format!("{{i}}.png,{{c}},{}", values[index])
    });
}

#[test]
fn split_columns_are_used_or_named() {
    check(&[
        ("spellings", Class, Split(""), |set| {
            split_column(set, ["train", "Training", "test"])
        }),
        ("numbers", Class, Whole("split_column = \"split\""), |set| {
            split_column(set, ["0", "1", "2"])
        }),
    ]);
}

/// Left, top, width and height of the box that a quarter turn makes the object's.
fn turned(object: [u32; 5]) -> [f64; 4] {
    let [_, x, y, w, h] = object.map(f64::from);
    [x + (w - h) / 2.0, y + (h - w) / 2.0, h, w]
}

fn coco(set: &Set<'_>, change: fn(&mut serde_json::Value, [u32; 5])) {
    set.images("images/{i}.png");
    let mut file = set.coco("{i}.png", |_| json!([]));
    for (index, object) in set
        .scenes
        .iter()
        .flat_map(|scene| &scene.objects)
        .enumerate()
    {
        change(&mut file["annotations"][index], *object);
    }
    set.put("annotations.json", file.to_string());
}

fn voc(set: &Set<'_>, content: fn([f64; 4]) -> String) {
    set.images("images/{i}.png");
    set.each("labels/{i}.xml", |scene| {
        let objects = set.lines(scene, |name, object| {
            format!(
                "<object><name>{name}</name>{}</object>",
                content(turned(object))
            )
        });
        format!("<annotation>{objects}</annotation>")
    });
}

const ROTATIONS: &[Case] = &[
    ("CVAT's COCO", Boxes, Whole(""), |set| {
        coco(set, |written, object| {
            written["bbox"] = json!(turned(object));
            written["attributes"] = json!({"rotation": 90.0});
        })
    }),
    (
        "COCO with an angle",
        Boxes,
        Whole("rotation in \"angle\""),
        |set| coco(set, |written, _| written["angle"] = json!(0.5)),
    ),
    ("CVAT's VOC", Boxes, Whole(""), |set| {
        voc(set, |[x, y, w, h]| {
            format!(
                "<bndbox><xmin>{x}</xmin><ymin>{y}</ymin><xmax>{}</xmax><ymax>{}</ymax></bndbox><attributes><attribute><name>rotation</name><value>90</value></attribute></attributes>",
                x + w,
                y + h
            )
        })
    }),
    ("roLabelImg", Boxes, Whole(""), |set| {
        voc(set, |[x, y, w, h]| {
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
        Whole("rotation in \"angle\""),
        |set| {
            set.images("{i}.png");
            set.each("{i}.xml", |scene| {
                set.voc(scene).replace("<xmin>", "<angle>9</angle><xmin>")
            });
        },
    ),
    ("LabelMe", Boxes, Whole("rotation in \"rotation\""), |set| {
        set.images("{i}.png");
        set.each("{i}.json", |scene| {
            set.labelme(scene)
                .replace("\"points\"", "\"rotation\":9,\"points\"")
        });
    }),
    ("table", Boxes, Whole("rotation in \"theta\""), |set| {
        set.images("{i}.png");
        set.table_with("labels.csv", "file,class,x,y,w,h,theta", |scene| {
            set.lines(scene, |name, [_, x, y, w, h]| {
                format!("{{i}}.png,{name},{x},{y},{w},{h},9")
            })
        });
    }),
];

#[test]
fn rotations_are_applied_or_named() {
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
        with_fruit(|set| {
            yolo(set, "images/{s}", "labels/{s}");
            set.put(
                "data.yaml",
                format!("train: images/train\nval: images/val\n{names}"),
            );
            let read = set.read(set.root, Boxes, &Choices::default()).unwrap();
            assert_eq!(read.splits.train.class_names(), set.names, "{names}");
            assert_eq!(set.difference(&read, Boxes, true), None);
        });
    }
}
