//! Property test: a dataset yields the same samples in every layout, from a folder or an archive.
//! In patterns, `{s}` is the split, `{c}` the class, `{n}` its index and `{i}` the image id.

use Target::{Boxes, Class, Mask, Tags};
use convoy_common::spec::TaskName;
use serde_json::json;

use super::writers::{self, POLYGON, RUNS, kaggle_runs};
use super::{Files, LayoutChoices, Target, TempDir, TestDataset, fs};

/// The layout that must be recognised, the targets that it provides, and the function that writes
/// it.
type LayoutCase = (&'static str, &'static [Target], fn(&TestDataset<'_>));

const LAYOUTS: &[LayoutCase] = &[
    ("class_folders", &[Class], |test_dataset| {
        test_dataset.write_images("{s}/{c}/{i}.png")
    }),
    ("class_folders", &[Class], |test_dataset| {
        test_dataset.write_images("{c}/{s}/{i}.png")
    }),
    ("class_folders", &[Class], |test_dataset| {
        test_dataset.write_images("images/{c}/{i}.png");
        test_dataset.write_table("meta/{s}.txt", "", "{c}/{i}");
    }),
    ("table", &[Class], |test_dataset| {
        test_dataset.write_images("{s}_images/{i}.png");
        test_dataset.write_table("{s}.csv", "photo;species", "{i};{c}");
    }),
    ("table", &[Class], |test_dataset| {
        test_dataset.write_images("all/{i}.png");
        test_dataset.write_table(
            "index.jsonl",
            "",
            r#"{"image": "all/{i}.png", "label": "{c}", "part": "{s}"}"#,
        );
    }),
    ("table", &[Class], |test_dataset| {
        test_dataset.write_images("{s}/{i}.png");
        test_dataset.write_table("labels.tsv", "", "{s}/{i}.png\t{n}");
    }),
    ("table", &[Tags], |test_dataset| {
        test_dataset.write_images("{s}/{i}.png");
        test_dataset.write_table_with(
            "{s}/_classes.csv",
            &format!("filename, {}", test_dataset.class_names.join(", ")),
            |example| {
                let flags = test_dataset.expected(example, Tags);
                format!(
                    "{{i}}.png{}",
                    String::from_iter(flags.iter().map(|flag| format!(", {flag}")))
                )
            },
        );
    }),
    ("table", &[Boxes], |test_dataset| {
        test_dataset.write_images("{i}.png");
        test_dataset.write_table_with(
            "{s}_labels.csv",
            "filename,width,height,class,xmin,ymin,xmax,ymax",
            |example| {
                test_dataset.object_lines(example, |name, [_, x, y, w, h]| {
                    format!("{{i}}.png,24,16,{name},{x},{y},{},{}", x + w, y + h)
                })
            },
        );
    }),
    ("table", &[Mask], |test_dataset| {
        test_dataset.write_images("{s}/{i}.png");
        test_dataset.write_table_with("{s}.csv", "ImageId,ClassId,EncodedPixels", |example| {
            test_dataset.object_lines(example, |name, object| {
                format!("{{i}},{name},{}", kaggle_runs(object))
            })
        });
    }),
    ("table", &[Mask], |test_dataset| {
        test_dataset.write_images("a/{i}.png");
        test_dataset.write_masks("b/{i}.png");
        test_dataset.write_table(
            "metadata.csv",
            "split,photo_path,mask_path",
            "{s},a/{i}.png,b/{i}.png",
        );
    }),
    ("table", &[Boxes], |test_dataset| {
        test_dataset.write_images("{s}/{i}.png");
        test_dataset.write_table_with("{s}/metadata.jsonl", "", |example| {
            let boxes = Vec::from_iter(example.objects.iter().map(|object| &object[1..]));
            let names = Vec::from_iter(
                example
                    .objects
                    .iter()
                    .map(|object| test_dataset.class_name(object)),
            );
            json!({"file_name": "{i}.png", "objects": {"bbox": boxes, "category": names}})
                .to_string()
        });
    }),
    ("paired_files", &[Mask], |test_dataset| {
        test_dataset.write_images("{s}/images/{i}.png");
        test_dataset.write_masks("{s}/masks/{i}.png");
    }),
    ("paired_files", &[Mask], |test_dataset| {
        test_dataset.write_images("leftImg8bit/{s}/{c}/{i}_leftImg8bit.png");
        test_dataset.write_masks("gtFine/{s}/{c}/{i}_gtFine_labelIds.png");
    }),
    ("paired_files", &[Mask], |test_dataset| {
        test_dataset.write_images("{s}/{i}_jpg.rf.0a1b.png");
        test_dataset.write_masks("{s}/{i}_jpg.rf.0a1b_mask.png");
    }),
    ("paired_files", &[Mask], |test_dataset| {
        test_dataset.write_images("{s}/{i}/images/scan.png");
        test_dataset.write_masks("{s}/{i}/masks/scan.png");
    }),
    ("yolo", &[Boxes, Tags], |test_dataset| {
        test_dataset.write_images("images/{s}/{i}.png");
        test_dataset.write_each("labels/{s}/{i}.txt", |example| test_dataset.yolo(example));
        test_dataset.write_yaml(
            "data.yaml",
            "path: /content/fruit\ntrain: [images/{train}]\nval: images/{val}\ntest: images/gone",
        );
    }),
    ("yolo", &[Boxes, Mask], |test_dataset| {
        test_dataset.write_images("{s}/images/{i}.png");
        test_dataset.write_each("{s}/labels/{i}.txt", |example| {
            test_dataset.yolo_polygons(example)
        });
        test_dataset.write("classes.txt", test_dataset.class_names.join("\r\n"));
    }),
    ("voc", &[Boxes, Tags], |test_dataset| {
        test_dataset.write_images("JPEGImages/{i}.png");
        test_dataset.write_each("Annotations/{i}.xml", |example| test_dataset.voc(example));
        test_dataset.write_table("ImageSets/Main/{s}.txt", "", "{i}");
    }),
    ("labelme", &[Boxes, Mask], |test_dataset| {
        test_dataset.write_images("{s}/{i}.png");
        test_dataset.write_each("{s}/{i}.json", |example| test_dataset.labelme(example));
    }),
    ("coco", &[Boxes, Mask, Tags], |test_dataset| {
        test_dataset.write_images("{s}2017/{i}.png");
        test_dataset.write_grouped("annotations/instances_{s}2017.json", |subset| {
            subset.coco("{i}.png", POLYGON).to_string()
        });
    }),
    ("coco", &[Boxes, Mask], |test_dataset| {
        test_dataset.write_images("images/{s}/{i}.png");
        test_dataset.write(
            "labels.json",
            test_dataset.coco("{s}/{i}.png", RUNS).to_string(),
        );
    }),
    ("cvat", &[Boxes], |test_dataset| {
        write_cvat(test_dataset, "box")
    }),
    ("cvat", &[Boxes, Mask], |test_dataset| {
        write_cvat(test_dataset, "polygon")
    }),
    ("cvat", &[Boxes, Mask], |test_dataset| {
        write_cvat(test_dataset, "mask")
    }),
    ("cvat", &[Class], |test_dataset| {
        write_cvat(test_dataset, "tag")
    }),
    ("label_studio", &[Boxes], |test_dataset| {
        write_label_studio(test_dataset, "rectangle")
    }),
    ("label_studio", &[Boxes, Mask], |test_dataset| {
        write_label_studio(test_dataset, "polygon")
    }),
    ("label_studio", &[Class], |test_dataset| {
        write_label_studio(test_dataset, "choices")
    }),
    ("table", &[Boxes], |test_dataset| {
        test_dataset.write_images("images/{i}.png");
        test_dataset.write_table_with("{s}.csv", "annotator,id,image,label", |example| {
            let regions = json!(test_dataset.studio_regions(example, "rectangle")).to_string();
            format!(
                "1,{{n}},http://localhost:8080/data/{{i}}.png?x=1,\"{}\"",
                regions.replace('"', "\"\"")
            )
        });
    }),
];

fn write_cvat(test_dataset: &TestDataset<'_>, element: &str) {
    test_dataset.write_images("images/{s}/{i}.png");
    test_dataset.write("annotations.xml", test_dataset.cvat(element));
}

fn write_label_studio(test_dataset: &TestDataset<'_>, kind: &str) {
    test_dataset.write_images("images/{i}.png");
    test_dataset.write_grouped("{s}.json", |subset| subset.label_studio(kind));
}

const CLASS_NAMES: [&[&str]; 3] = [
    &["cat", "dog"],
    &["apple", "lim\u{f3}n", "sweet plum"],
    &["bus", "car", "mask", "van"],
];
const SPLIT_NAMES: [[&str; 2]; 3] = [["train", "val"], ["Training", "Test"], ["train", "valid"]];

fn check(seed: u64) {
    let mut problems = Vec::new();
    for (number, (layout, targets, writer)) in LAYOUTS.iter().enumerate() {
        let folder = TempDir::new().unwrap();
        let (top, variant) = (folder.path().join("set"), seed as usize + number);
        let root = top.join(["", "download/v2"][variant / 3 % 2]);
        let mut test_dataset = TestDataset::new(&root, seed, CLASS_NAMES[variant % 3]);
        test_dataset.split_names = SPLIT_NAMES[(variant + variant / 3) % 3];
        writer(&test_dataset);
        let path = match variant % 4 {
            0 => replace_with_archive(&top, "zip", writers::zip),
            1 => replace_with_archive(&top, "tar", writers::tar),
            _ => top,
        };
        let task_problem = task_mismatch(&test_dataset, &path, targets);
        problems.extend(
            task_problem
                .map(|problem| format!("seed {seed}, writer {number} ({layout}): {problem}")),
        );
        for target in *targets {
            let problem = match test_dataset.read(&path, *target, &LayoutChoices::default()) {
                Ok(read) if read.images.layout.unwrap().name() != *layout => {
                    Some(format!("{:?}", read.images))
                }
                Ok(read) => test_dataset
                    .mismatch(&read, *target, true)
                    .or(read.notes.contains("not used").then_some(read.notes)),
                Err(error) => Some(error),
            };
            problems.extend(problem.map(|problem| {
                format!("seed {seed}, writer {number} ({layout}), {target:?}: {problem}")
            }));
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

/// Describes the mismatch, if any: the task detected by default must be one of `targets`, and each
/// target must get the right number of classes.
fn task_mismatch(
    test_dataset: &TestDataset<'_>,
    path: &std::path::Path,
    targets: &[Target],
) -> Option<String> {
    let classes = test_dataset.class_names.len() as u32;
    let expected = Vec::from_iter(targets.iter().map(|target| match target {
        Class | Target::Number => None,
        Tags => Some((TaskName::MultiLabel, classes)),
        Boxes => Some((TaskName::Detection, classes)),
        Mask => Some((TaskName::Segmentation, classes + 1)),
    }));
    let detected = |task| {
        let detected = crate::recognise_task(
            &Files::default(),
            path,
            task,
            None,
            &LayoutChoices::default(),
        );
        detected
            .map(|(_, stats)| stats.map(|stats| (stats.task, stats.classes)))
            .map_err(|error| error.to_string())
    };
    let default = detected(None);
    if !default
        .as_ref()
        .is_ok_and(|default| expected.contains(default))
    {
        return Some(format!("{default:?} by default"));
    }
    let mut explicit = expected
        .iter()
        .flatten()
        .map(|entry| (detected(Some(entry.0)), *entry));
    let mismatch = explicit.find(|(detected, expected)| *detected != Ok(Some(*expected)));
    mismatch.map(|(detected, expected)| format!("{detected:?}, not {expected:?}"))
}

fn replace_with_archive(
    folder: &std::path::Path,
    extension: &str,
    pack: fn(&std::path::Path) -> Vec<u8>,
) -> std::path::PathBuf {
    let path = folder.with_extension(extension);
    fs::write(&path, pack(folder)).unwrap();
    fs::remove_dir_all(folder).unwrap();
    path
}

#[test]
fn one_dataset_gives_the_same_samples_in_every_layout() {
    (0..4).for_each(check);
}

#[test]
#[ignore = "every combination of names, splits and containers"]
fn long_datasets_give_the_same_samples_in_every_layout() {
    (4..76).for_each(check);
}
