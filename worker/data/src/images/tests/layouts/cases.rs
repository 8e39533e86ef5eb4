//! Datasets as people have them, each with the right result.

use serde_json::json;

use super::writers::{self, POLYGON};
use super::{Choices, Scene, Set, Target, fs, with_fruit};
use Outcome::{Refused, Split, Whole};
use Target::{Boxes, Class, Mask, Number, Tags};

enum Outcome {
    /// All scenes in their splits, with notes that have this text; none if it is empty.
    Split(&'static str),
    /// The same, of data without splits.
    Whole(&'static str),
    Refused(&'static str),
}

type Case = (&'static str, Target, Outcome, fn(&Set<'_>));

fn check(cases: &[Case]) {
    let problem = |(name, target, outcome, writer): &Case| {
        let problem = with_fruit(|set| {
            writer(set);
            match (set.read(set.root, *target, &Choices::default()), outcome) {
                (Err(error), Refused(text)) if error.contains(text) => None,
                (Err(error), _) => Some(error),
                (Ok(read), Refused(_)) => Some(format!("read as {:?}", read.images)),
                (Ok(read), Split(note) | Whole(note)) => {
                    let is_noted =
                        read.notes.contains(note) && read.notes.is_empty() == note.is_empty();
                    let difference = set.difference(&read, *target, matches!(outcome, Split(_)));
                    difference.or((!is_noted).then(|| format!("notes: {}", read.notes)))
                }
            }
        });
        problem.map(|problem| format!("{name}: {problem}"))
    };
    let problems = Vec::from_iter(cases.iter().filter_map(problem));
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

/// Images that belong to no scene.
fn strangers(set: &Set<'_>, folder: &str) {
    set.test().images(&format!("{folder}/other-{{i}}.png"));
}

fn tags(set: &Set<'_>, scene: &Scene, separator: &str) -> String {
    set.lines(scene, |name, _| name.to_owned())
        .replace('\n', separator)
}

fn yolo(set: &Set<'_>, images: &str, labels: &str) {
    set.images(&format!("{images}/{{i}}.png"));
    set.each(&format!("{labels}/{{i}}.txt"), |scene| set.yolo(scene));
}

const FOLDERS: &[Case] = &[
    ("splits with longer names", Class, Split(""), |set| {
        set.images("{s}_set/{c}/{i}.png")
    }),
    (
        "splits and one more folder",
        Class,
        Split("9 images of \"to_predict\" in no split"),
        |set| {
            set.images("{s}/{c}/{i}.png");
            strangers(set, "to_predict");
        },
    ),
    (
        "test without labels",
        Class,
        Split("9 images of \"test\""),
        |set| {
            set.images("{s}/{c}/{i}.png");
            strangers(set, "test/unknown");
        },
    ),
    (
        "dataset beside documentation",
        Class,
        Split("of \"docs\""),
        |set| {
            set.images("data/{s}/{c}/{i}.png");
            strangers(set, "docs");
        },
    ),
    (
        "masks without a network",
        Class,
        Refused("--network"),
        |set| {
            set.images("{s}/images/{i}.png");
            set.masks("{s}/masks/{i}.png");
        },
    ),
    (
        "masks in folders of any name",
        Class,
        Refused("--layout class_folders"),
        |set| {
            set.images("before/{i}.png");
            set.masks("after/{i}.png");
        },
    ),
    (
        "two versions of the classes",
        Class,
        Refused("--labels colour"),
        |set| {
            set.images("colour/{c}/{i}.png");
            set.images("grey/{c}/{i}.png");
        },
    ),
    (
        "class in another format",
        Class,
        Whole("9 files (.ppm)"),
        |set| {
            set.images("{c}/{i}.png");
            set.test().each("quince/{i}.ppm", |_| "P6");
        },
    ),
    ("class linked to nowhere", Class, Whole("quince"), |set| {
        set.images("{c}/{i}.png");
        std::os::unix::fs::symlink("../not-mounted", set.root.join("quince")).unwrap();
    }),
    (
        "table of sizes beside the classes",
        Class,
        Whole("sizes.csv"),
        |set| {
            set.images("{c}/{i}.png");
            set.table("sizes.csv", "file,width,height", "{c}/{i}.png,2{n},16");
        },
    ),
    ("Tiny ImageNet", Class, Split("of \"test\""), |set| {
        set.train().images("train/{c}/images/{i}.png");
        set.train()
            .table("train/{c}/{c}_boxes.txt", "", "{i}.png\t0\t{n}\t9\t9");
        set.test().images("val/images/{i}.png");
        set.test().table(
            "val/val_annotations.txt",
            "",
            "{i}.png\t{c}\t{n}\t6\t2{n}\t26",
        );
        strangers(set, "test/images");
    }),
    (
        "flat validation folder with a table",
        Class,
        Split(""),
        |set| {
            set.train().images("train/{c}/{i}.png");
            set.test().images("val/{i}.png");
            set.test().table("val.csv", "ImageId,Class", "{i},{c}");
        },
    ),
    ("shards with dots", Class, Whole(""), |set| {
        set.images("loose/day{n}x/cam.{i}.png");
        set.each("loose/day{n}x/cam.{i}.cls", |scene| {
            scene.class().to_string()
        });
        set.put("shard-000.tar", writers::tar(&set.root.join("loose")));
        fs::remove_dir_all(set.root.join("loose")).unwrap();
    }),
    ("zip archives beside a table", Class, Split(""), |set| {
        set.images("loose/{s}/{i}.png");
        set.put("images.zip", writers::zip(&set.root.join("loose")));
        fs::remove_dir_all(set.root.join("loose")).unwrap();
        set.table("{s}.csv", "id,label", "{i},{c}");
    }),
];

#[test]
fn folders_are_classes_only_where_nothing_says_otherwise() {
    check(FOLDERS);
}

const TABLES: &[Case] = &[
    ("Kaggle", Class, Whole("sample_submission.csv"), |set| {
        set.images("train_images/{i}.png");
        set.images("test_images/{i}.png");
        set.table("train.csv", "image_id,label", "{i}.png,{n}");
        set.table("sample_submission.csv", "image_id,label", "{i}.png,0");
    }),
    (
        "ids without an extension",
        Class,
        Whole("of \"test\""),
        |set| {
            set.images("train/{i}.png");
            strangers(set, "test");
            set.table("labels.csv", "id,breed", "{i},{c}");
        },
    ),
    ("table over folders of days", Class, Whole(""), |set| {
        set.train().images("day1/{i}.png");
        set.test().images("day2/{i}.png");
        set.table_with("labels.csv", "file_name,label", |scene| {
            format!("day{}/{{i}}.png,{{c}}", 1 + u8::from(scene.is_test))
        });
    }),
    ("one-hot columns", Class, Whole("test.csv"), |set| {
        set.images("images/{i}.png");
        set.table_with("train.csv", "image_id,apple,lime,plum", |scene| {
            format!("{{i}},{}", ["1,0,0", "0,1,0", "0,0,1"][scene.class()])
        });
        set.test().table("test.csv", "image_id", "{i}");
    }),
    (
        "two columns that may be the label",
        Class,
        Refused("--column colour"),
        |set| {
            set.images("{i}.png");
            set.table("fruit.csv", "id,kind,colour", "{i},{c},{s}x");
        },
    ),
    ("split by a mark", Class, Split(""), |set| {
        set.images("{i}.png");
        set.table_with("all.csv", "path,label,is_valid", |scene| {
            format!("{{i}}.png,{{c}},{}", scene.is_test)
        });
    }),
    (
        "file of all samples beside the splits",
        Class,
        Split("all.csv"),
        |set| {
            set.images("{i}.png");
            set.table("all.csv", "file,label", "{i}.png,{c}");
            set.table("{s}.csv", "file,label", "{i}.png,{c}");
        },
    ),
    (
        "empty label beside a category",
        Class,
        Whole("1 row of \"metadata.csv\" without a label, left out: line 35"),
        |set| {
            set.images("{i}.png");
            strangers(set, ".");
            set.table(
                "metadata.csv",
                "file_name,label,category",
                "{i}.png,{c},outdoor",
            );
            let text = fs::read_to_string(set.root.join("metadata.csv")).unwrap();
            set.put("metadata.csv", text + "other-im030.png,,outdoor\n");
        },
    ),
    ("1 and 1.0", Class, Whole(""), |set| {
        set.images("{i}.png");
        set.table_with("metadata.csv", "file_name,label", |scene| {
            format!("{{i}}.png,{{n}}{}", if scene.is_test { ".0" } else { "" })
        });
    }),
    ("decomposed file names", Class, Whole(""), |set| {
        set.images("cafe\u{301}_{i}.png");
        set.table("metadata.csv", "file_name,label", "caf\u{e9}_{i}.png,{c}");
    }),
    ("Label Studio", Class, Whole(""), |set| {
        set.images("{i}.png");
        set.table(
            "export.csv",
            "annotation_id,annotator,choice,id,image",
            "{n},1,{c},{n},/data/upload/1/{i}.png",
        );
    }),
    (
        "quote that is never closed",
        Class,
        Refused("line 26: a double quote"),
        |set| {
            set.images("{i}.png");
            set.table_with("metadata.csv", "file_name,label,note", |scene| {
                format!(
                    "{{i}}.png,{{c}},{}ripe",
                    if scene.id == "im024" { "\"" } else { "" }
                )
            });
        },
    ),
    (
        "broken table beside folders",
        Class,
        Refused("UTF-8"),
        |set| {
            set.images("{s}x/{i}.png");
            set.put("labels.csv", b"file,label\nim000.png,lim\xf3n\n");
        },
    ),
    ("tags as zeros and ones", Tags, Split(""), |set| {
        set.images("{s}/{i}.png");
        set.table_with("{s}/metadata.jsonl", "", |scene| {
            json!({"file_name": "{i}.png", "labels": set.expected(scene, Tags)}).to_string()
        });
    }),
    ("tags with spaces", Tags, Split(""), |set| {
        set.images("{s}/{i}.png");
        set.table_with("{s}/metadata.csv", "image,tags", |scene| {
            format!("{{i}}.png,{}", tags(set, scene, " "))
        });
    }),
    ("a row for each tag", Tags, Whole(""), |set| {
        set.images("{i}.png");
        set.table_with("labels.csv", "image,label", |scene| {
            set.lines(scene, |name, _| format!("{{i}}.png,{name}"))
        });
    }),
    (
        "tags with bare commas",
        Tags,
        Refused("3 cells, and the table 2 columns"),
        |set| {
            set.images("{i}.png");
            set.table_with("metadata.csv", "file_name,labels", |scene| {
                format!("{{i}}.png,{}", tags(set, scene, ","))
            });
        },
    ),
    ("numbers with thousands", Number, Whole(""), |set| {
        set.images("{i}.png");
        set.table_with("metadata.csv", "file_name,value", |scene| {
            format!("{{i}}.png,\"1,{}\"", scene.number() - 1_000)
        });
    }),
    ("boxes as fractions", Boxes, Whole(""), |set| {
        set.images("{i}.png");
        set.table_with(
            "boxes.csv",
            "image,class_id,x_center,y_center,width,height",
            |scene| {
                Vec::from_iter(
                    set.yolo(scene)
                        .lines()
                        .map(|line| format!("{{i}},{}", line.replace(' ', ","))),
                )
                .join("\n")
            },
        );
    }),
];

#[test]
fn tables_are_read_whatever_their_columns_are_called() {
    check(TABLES);
}

const ANNOTATIONS: &[Case] = &[
    ("lists in the YAML file", Boxes, Split(""), |set| {
        yolo(set, "images", "labels");
        set.table("{s}.txt", "", "./images/{i}.png");
        set.yaml("dataset.yml", "train: train.txt\nval: val.txt");
    }),
    ("YOLO beside runs", Boxes, Split("of \"runs\""), |set| {
        yolo(set, "{s}/images", "{s}/labels");
        strangers(set, "runs/detect/train");
        set.yaml("data.yaml", "train: ../train/images\nval: ../val/images");
    }),
    (
        "two lists of names",
        Boxes,
        Split("name different classes"),
        |set| {
            yolo(set, "{s}/images", "{s}/labels");
            set.yaml("data.yaml", "train: train/images\nval: val/images");
            set.put("train/labels/classes.txt", "plum\napple\nlime");
        },
    ),
    ("YOLO of CVAT", Boxes, Split("train.txt"), |set| {
        yolo(set, "obj_{s}_data", "obj_{s}_data");
        set.table("{s}.txt", "", "data/obj_{s}_data/{i}.png");
        set.put("obj.names", set.names.join("\n"));
    }),
    (
        "labels beside images in two folders",
        Boxes,
        Split(""),
        |set| {
            yolo(
                &set.only(|scene| scene.class() == 0),
                "{s}/field",
                "{s}/field",
            );
            yolo(
                &set.only(|scene| scene.class() != 0),
                "{s}/images",
                "{s}/images",
            );
        },
    ),
    (
        "label files in another letter case",
        Boxes,
        Split(""),
        |set| {
            yolo(set, "images/{s}", "labels/{s}");
            fs::rename(
                set.root.join("labels/val/im030.txt"),
                set.root.join("labels/val/IM030.TXT"),
            )
            .unwrap();
        },
    ),
    (
        "label file without an image",
        Boxes,
        Split("lost.txt"),
        |set| {
            yolo(set, "images/{s}", "labels/{s}");
            set.put("labels/val/lost.txt", "0 0.5 0.5 0.1 0.1");
        },
    ),
    (
        "YOLO from 1",
        Boxes,
        Refused("im005.txt\" can't be used: it has the class \"3\""),
        |set| {
            yolo(set, "images", "labels");
            set.put("labels/im005.txt", "3 0.5 0.5 0.1 0.1");
            set.put("classes.txt", set.names.join("\n"));
        },
    ),
    ("VOC with trainval and test", Boxes, Split(""), |set| {
        let set = Set {
            splits: ["trainval", "test"],
            ..set.clone()
        };
        set.images("JPEGImages/{i}.png");
        set.each("Annotations/{i}.xml", |scene| set.voc(scene));
        set.table("ImageSets/Main/{s}.txt", "", "{i}");
    }),
    ("VOC with digits as names", Boxes, Split(""), |set| {
        let set = Set {
            names: ["1", "2", "3"].map(String::from).into(),
            ..set.clone()
        };
        set.images("{s}/{i}.png");
        set.each("{s}/{i}.xml", |scene| set.voc(scene));
        set.put("classes.txt", "1\n2\n3");
    }),
    (
        "VOC with lists for both tasks",
        Mask,
        Split("Main/train.txt"),
        |set| {
            set.images("JPEGImages/{i}.png");
            set.masks("SegmentationClass/{i}.png");
            set.masks("SegmentationObject/{i}.png");
            set.table("ImageSets/Segmentation/{s}.txt", "", "{i}");
            Set {
                splits: ["val", "train"],
                ..set.clone()
            }
            .table("ImageSets/Main/{s}.txt", "", "{i}");
        },
    ),
    ("Roboflow's COCO", Boxes, Split(""), |set| {
        set.images("{s}/{i}.png");
        set.grouped("{s}/_annotations.coco.json", |part| {
            let mut coco = part.coco("{i}.png", POLYGON);
            let parent = json!({"id": 0, "name": "fruit", "supercategory": "none"});
            coco["categories"].as_array_mut().unwrap().push(parent);
            coco.to_string()
        });
    }),
    ("Label Studio's COCO", Boxes, Whole(""), |set| {
        set.images("images/{i}.png");
        set.put(
            "result.json",
            set.coco(r"..\..\label-studio\media\upload\4\{i}.png", POLYGON)
                .to_string(),
        );
    }),
    ("CVAT's COCO with texts as ids", Boxes, Whole(""), |set| {
        set.images("images/default/{i}.png");
        let mut coco = set.coco("{i}.png", POLYGON);
        for (list, key) in [("images", "id"), ("annotations", "image_id")] {
            coco[list]
                .as_array_mut()
                .unwrap()
                .iter_mut()
                .for_each(|one| one[key] = format!("x{}", one[key]).into());
        }
        set.put(
            "annotations/instances_default.json",
            format!("\u{feff}{coco}"),
        );
    }),
    ("two exports", Boxes, Refused("--layout coco"), |set| {
        yolo(set, "images", "labels");
        set.put("annotations.json", set.coco("{i}.png", POLYGON).to_string());
    }),
    (
        "boxes for a classifier",
        Class,
        Refused("--network"),
        |set| {
            set.images("batch_{n}/{i}.png");
            set.put(
                "annotations.json",
                set.coco("batch_{n}/{i}.png", POLYGON).to_string(),
            );
        },
    ),
    ("mask suffix", Mask, Split(""), |set| {
        set.images("{s}/images/{i}.png");
        set.masks("{s}/masks/{i}_mask.png");
    }),
    ("mask prefix", Mask, Whole(""), |set| {
        set.images("x/{i}.png");
        set.each("y/seg_{i}.png", |scene| {
            super::encoded(&scene.mask().into(), super::ImageFormat::Png)
        });
    }),
    ("folders of MMSegmentation", Mask, Split(""), |set| {
        set.images("img_dir/{s}/{i}.png");
        set.masks("ann_dir/{s}/{i}.png");
    }),
    ("folders of SegNet", Mask, Split(""), |set| {
        set.images("{s}/{i}.png");
        set.masks("{s}annot/{i}.png");
    }),
    (
        "names without the background",
        Mask,
        Split("one name is missing"),
        |set| {
            set.images("{s}/images/{i}.png");
            set.masks("{s}/masks/{i}.png");
            set.put("classes.txt", set.names.join("\n"));
        },
    ),
    ("masks in tar shards", Mask, Split(""), |set| {
        set.images("loose/{s}-{n}/{i}.png");
        set.masks("loose/{s}-{n}/{i}.mask.png");
        set.each("{s}-{n}.tar", |scene| {
            writers::tar(&set.root.join(set.fill("loose/{s}-{n}", scene)))
        });
        fs::remove_dir_all(set.root.join("loose")).unwrap();
    }),
];

#[test]
fn annotations_are_found_where_tools_put_them() {
    check(ANNOTATIONS);
}
