//! Layout recognition cases for masks and boxes exported by labelling tools. In patterns, `{s}` is
//! the split, `{c}` the class, `{n}` its index and `{i}` the image id.

use super::super::{ImageFormat, encode_image};
use super::*;

const ANNOTATIONS: &[Case] = &[
    (
        "lists in the YAML file",
        Boxes,
        WithSplits(""),
        |test_dataset| {
            write_yolo(test_dataset, "images", "labels");
            test_dataset.write_table("{s}.txt", "", "./images/{i}.png");
            test_dataset.write_yaml("dataset.yml", "train: train.txt\nval: val.txt");
        },
    ),
    (
        "YOLO beside runs",
        Boxes,
        WithSplits("in \"runs\""),
        |test_dataset| {
            write_yolo(test_dataset, "{s}/images", "{s}/labels");
            write_extra_images(test_dataset, "runs/detect/train");
            test_dataset.write_yaml("data.yaml", "train: ../train/images\nval: ../val/images");
        },
    ),
    (
        "two lists of names",
        Boxes,
        WithSplits("list different classes"),
        |test_dataset| {
            write_yolo(test_dataset, "{s}/images", "{s}/labels");
            test_dataset.write_yaml("data.yaml", "train: train/images\nval: val/images");
            test_dataset.write("train/labels/classes.txt", "plum\napple\nlime");
        },
    ),
    (
        "YOLO of CVAT",
        Boxes,
        WithSplits("train.txt"),
        |test_dataset| {
            write_yolo(test_dataset, "obj_{s}_data", "obj_{s}_data");
            test_dataset.write_table("{s}.txt", "", "data/obj_{s}_data/{i}.png");
            test_dataset.write("obj.names", test_dataset.class_names.join("\n"));
        },
    ),
    (
        "labels beside images in two folders",
        Boxes,
        WithSplits(""),
        |test_dataset| {
            write_yolo(
                &test_dataset.filter(|example| example.class() == 0),
                "{s}/field",
                "{s}/field",
            );
            write_yolo(
                &test_dataset.filter(|example| example.class() != 0),
                "{s}/images",
                "{s}/images",
            );
        },
    ),
    (
        "label files in another letter case",
        Boxes,
        WithSplits(""),
        |test_dataset| {
            write_yolo(test_dataset, "images/{s}", "labels/{s}");
            fs::rename(
                test_dataset.root.join("labels/val/im030.txt"),
                test_dataset.root.join("labels/val/IM030.TXT"),
            )
            .unwrap();
        },
    ),
    (
        "label file without an image",
        Boxes,
        WithSplits("lost.txt"),
        |test_dataset| {
            write_yolo(test_dataset, "images/{s}", "labels/{s}");
            test_dataset.write("labels/val/lost.txt", "0 0.5 0.5 0.1 0.1");
        },
    ),
    (
        "YOLO from 1",
        Boxes,
        Rejected("im005.txt\" can't be used: the label \"3\" is not a name"),
        |test_dataset| {
            write_yolo(test_dataset, "images", "labels");
            test_dataset.write("labels/im005.txt", "3 0.5 0.5 0.1 0.1");
            test_dataset.write("classes.txt", test_dataset.class_names.join("\n"));
        },
    ),
    (
        "VOC with trainval and test",
        Boxes,
        WithSplits(""),
        |test_dataset| {
            let test_dataset = TestDataset {
                split_names: ["trainval", "test"],
                ..test_dataset.clone()
            };
            test_dataset.write_images("JPEGImages/{i}.png");
            test_dataset.write_each("Annotations/{i}.xml", |example| test_dataset.voc(example));
            test_dataset.write_table("ImageSets/Main/{s}.txt", "", "{i}");
        },
    ),
    (
        "VOC with digits as names",
        Boxes,
        WithSplits(""),
        |test_dataset| {
            let test_dataset = TestDataset {
                class_names: ["1", "2", "3"].map(String::from).into(),
                ..test_dataset.clone()
            };
            test_dataset.write_images("{s}/{i}.png");
            test_dataset.write_each("{s}/{i}.xml", |example| test_dataset.voc(example));
            test_dataset.write("classes.txt", "1\n2\n3");
        },
    ),
    (
        "VOC with lists for both tasks",
        Mask,
        WithSplits("Main/train.txt"),
        |test_dataset| {
            test_dataset.write_images("JPEGImages/{i}.png");
            test_dataset.write_masks("SegmentationClass/{i}.png");
            test_dataset.write_masks("SegmentationObject/{i}.png");
            test_dataset.write_table("ImageSets/Segmentation/{s}.txt", "", "{i}");
            TestDataset {
                split_names: ["val", "train"],
                ..test_dataset.clone()
            }
            .write_table("ImageSets/Main/{s}.txt", "", "{i}");
        },
    ),
    ("Roboflow's COCO", Boxes, WithSplits(""), |test_dataset| {
        test_dataset.write_images("{s}/{i}.png");
        test_dataset.write_grouped("{s}/_annotations.coco.json", |subset| {
            let mut coco = subset.coco("{i}.png", POLYGON);
            let parent = json!({"id": 0, "name": "fruit", "supercategory": "none"});
            coco["categories"].as_array_mut().unwrap().push(parent);
            coco.to_string()
        });
    }),
    ("Label Studio's COCO", Boxes, NoSplits(""), |test_dataset| {
        test_dataset.write_images("images/{i}.png");
        test_dataset.write(
            "result.json",
            test_dataset
                .coco(r"..\..\label-studio\media\upload\4\{i}.png", POLYGON)
                .to_string(),
        );
    }),
    (
        "CVAT's COCO with texts as ids",
        Boxes,
        NoSplits(""),
        |test_dataset| {
            test_dataset.write_images("images/default/{i}.png");
            let mut coco = test_dataset.coco("{i}.png", POLYGON);
            for (list, key) in [("images", "id"), ("annotations", "image_id")] {
                coco[list]
                    .as_array_mut()
                    .unwrap()
                    .iter_mut()
                    .for_each(|entry| entry[key] = format!("x{}", entry[key]).into());
            }
            test_dataset.write(
                "annotations/instances_default.json",
                format!("\u{feff}{coco}"),
            );
        },
    ),
    (
        "two exports",
        Boxes,
        Rejected("--layout coco"),
        |test_dataset| {
            write_yolo(test_dataset, "images", "labels");
            test_dataset.write(
                "annotations.json",
                test_dataset.coco("{i}.png", POLYGON).to_string(),
            );
        },
    ),
    (
        "boxes for a classifier",
        Class,
        Rejected("--network"),
        |test_dataset| {
            test_dataset.write_images("batch_{n}/{i}.png");
            test_dataset.write(
                "annotations.json",
                test_dataset.coco("batch_{n}/{i}.png", POLYGON).to_string(),
            );
        },
    ),
    ("mask suffix", Mask, WithSplits(""), |test_dataset| {
        test_dataset.write_images("{s}/images/{i}.png");
        test_dataset.write_masks("{s}/masks/{i}_mask.png");
    }),
    ("mask prefix", Mask, NoSplits(""), |test_dataset| {
        test_dataset.write_images("x/{i}.png");
        test_dataset.write_each("y/seg_{i}.png", |example| {
            encode_image(&example.mask().into(), ImageFormat::Png)
        });
    }),
    (
        "folders of MMSegmentation",
        Mask,
        WithSplits(""),
        |test_dataset| {
            test_dataset.write_images("img_dir/{s}/{i}.png");
            test_dataset.write_masks("ann_dir/{s}/{i}.png");
        },
    ),
    ("folders of SegNet", Mask, WithSplits(""), |test_dataset| {
        test_dataset.write_images("{s}/{i}.png");
        test_dataset.write_masks("{s}annot/{i}.png");
    }),
    (
        "names without the background",
        Mask,
        WithSplits("one name is missing"),
        |test_dataset| {
            test_dataset.write_images("{s}/images/{i}.png");
            test_dataset.write_masks("{s}/masks/{i}.png");
            test_dataset.write("classes.txt", test_dataset.class_names.join("\n"));
        },
    ),
    (
        "masks in tar shards",
        Mask,
        WithSplits(""),
        |test_dataset| {
            test_dataset.write_images("loose/{s}-{n}/{i}.png");
            test_dataset.write_masks("loose/{s}-{n}/{i}.mask.png");
            test_dataset.write_each("{s}-{n}.tar", |example| {
                writers::tar(
                    &test_dataset
                        .root
                        .join(test_dataset.expand("loose/{s}-{n}", example)),
                )
            });
            fs::remove_dir_all(test_dataset.root.join("loose")).unwrap();
        },
    ),
    ("keypoints", Boxes, WithSplits(""), |test_dataset| {
        test_dataset.write_images("images/{s}/{i}.png");
        test_dataset.write_each("labels/{s}/{i}.txt", |example| {
            (test_dataset.yolo(example) + "\n").replace('\n', " 0.1 0.2 0.3 0.4\n")
        });
        test_dataset.write_yaml(
            "data.yaml",
            "train: images/train\nval: images/val\nkpt_shape: [2, 2]",
        );
    }),
    (
        "suffix of each split",
        Mask,
        WithSplits(""),
        |test_dataset| {
            test_dataset.write_images("{s}/images/{i}_{s}.png");
            test_dataset.write_masks("{s}/1st_manual/{i}_manual1.png");
        },
    ),
    (
        "two folders of masks",
        Mask,
        Rejected("--labels train/1st_manual"),
        |test_dataset| {
            test_dataset.write_images("{s}/images/{i}.png");
            test_dataset.write_masks("{s}/1st_manual/{i}.png");
            test_dataset.write_masks("{s}/mask/{i}.png");
        },
    ),
];

#[test]
fn labelling_tool_exports_are_recognised() {
    check(ANNOTATIONS);
}
