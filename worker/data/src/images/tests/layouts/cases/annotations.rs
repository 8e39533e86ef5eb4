//! Masks and boxes as labelling tools export them.

use super::super::{ImageFormat, encoded};
use super::*;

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
            encoded(&scene.mask().into(), ImageFormat::Png)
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
    ("keypoints", Boxes, Split(""), |set| {
        set.images("images/{s}/{i}.png");
        set.each("labels/{s}/{i}.txt", |scene| {
            (set.yolo(scene) + "\n").replace('\n', " 0.1 0.2 0.3 0.4\n")
        });
        set.yaml(
            "data.yaml",
            "train: images/train\nval: images/val\nkpt_shape: [2, 2]",
        );
    }),
    ("suffix of each split", Mask, Split(""), |set| {
        set.images("{s}/images/{i}_{s}.png");
        set.masks("{s}/1st_manual/{i}_manual1.png");
    }),
    (
        "two folders of masks",
        Mask,
        Refused("--labels train/1st_manual"),
        |set| {
            set.images("{s}/images/{i}.png");
            set.masks("{s}/1st_manual/{i}.png");
            set.masks("{s}/mask/{i}.png");
        },
    ),
];

#[test]
fn annotations_are_found_where_tools_put_them() {
    check(ANNOTATIONS);
}
