//! One dataset in every layout gives the same samples, in a folder and in archives.

use convoy_common::spec::TaskName;
use serde_json::json;

use super::writers::{self, POLYGON, RUNS, kaggle_runs};
use super::{Choices, Files, Set, Target, TempDir, fs};
use Target::{Boxes, Class, Mask, Tags};

/// The layout that must be recognised, the targets that it gives, and its writer.
type Writer = (&'static str, &'static [Target], fn(&Set<'_>));

const WRITERS: &[Writer] = &[
    ("class_folders", &[Class], |set| {
        set.images("{s}/{c}/{i}.png")
    }),
    ("class_folders", &[Class], |set| {
        set.images("{c}/{s}/{i}.png")
    }),
    ("class_folders", &[Class], |set| {
        set.images("images/{c}/{i}.png");
        set.table("meta/{s}.txt", "", "{c}/{i}");
    }),
    ("table", &[Class], |set| {
        set.images("{s}_images/{i}.png");
        set.table("{s}.csv", "photo;species", "{i};{c}");
    }),
    ("table", &[Class], |set| {
        set.images("all/{i}.png");
        set.table(
            "index.jsonl",
            "",
            r#"{"image": "all/{i}.png", "label": "{c}", "part": "{s}"}"#,
        );
    }),
    ("table", &[Class], |set| {
        set.images("{s}/{i}.png");
        set.table("labels.tsv", "", "{s}/{i}.png\t{n}");
    }),
    ("table", &[Tags], |set| {
        set.images("{s}/{i}.png");
        set.table_with(
            "{s}/_classes.csv",
            &format!("filename, {}", set.names.join(", ")),
            |scene| {
                let marks = set.expected(scene, Tags);
                format!(
                    "{{i}}.png{}",
                    String::from_iter(marks.iter().map(|mark| format!(", {mark}")))
                )
            },
        );
    }),
    ("table", &[Boxes], |set| {
        set.images("{i}.png");
        set.table_with(
            "{s}_labels.csv",
            "filename,width,height,class,xmin,ymin,xmax,ymax",
            |scene| {
                set.lines(scene, |name, [_, x, y, w, h]| {
                    format!("{{i}}.png,24,16,{name},{x},{y},{},{}", x + w, y + h)
                })
            },
        );
    }),
    ("table", &[Mask], |set| {
        set.images("{s}/{i}.png");
        set.table_with("{s}.csv", "ImageId,ClassId,EncodedPixels", |scene| {
            set.lines(scene, |name, object| {
                format!("{{i}},{name},{}", kaggle_runs(object))
            })
        });
    }),
    ("table", &[Mask], |set| {
        set.images("a/{i}.png");
        set.masks("b/{i}.png");
        set.table(
            "metadata.csv",
            "split,photo_path,mask_path",
            "{s},a/{i}.png,b/{i}.png",
        );
    }),
    ("table", &[Boxes], |set| {
        set.images("{s}/{i}.png");
        set.table_with("{s}/metadata.jsonl", "", |scene| {
            let boxes = Vec::from_iter(scene.objects.iter().map(|object| &object[1..]));
            let names = Vec::from_iter(scene.objects.iter().map(|object| set.name(object)));
            json!({"file_name": "{i}.png", "objects": {"bbox": boxes, "category": names}})
                .to_string()
        });
    }),
    ("paired_files", &[Mask], |set| {
        set.images("{s}/images/{i}.png");
        set.masks("{s}/masks/{i}.png");
    }),
    ("paired_files", &[Mask], |set| {
        set.images("leftImg8bit/{s}/{c}/{i}_leftImg8bit.png");
        set.masks("gtFine/{s}/{c}/{i}_gtFine_labelIds.png");
    }),
    ("paired_files", &[Mask], |set| {
        set.images("{s}/{i}_jpg.rf.0a1b.png");
        set.masks("{s}/{i}_jpg.rf.0a1b_mask.png");
    }),
    ("paired_files", &[Mask], |set| {
        set.images("{s}/{i}/images/scan.png");
        set.masks("{s}/{i}/masks/scan.png");
    }),
    ("yolo", &[Boxes, Tags], |set| {
        set.images("images/{s}/{i}.png");
        set.each("labels/{s}/{i}.txt", |scene| set.yolo(scene));
        set.yaml(
            "data.yaml",
            "path: /content/fruit\ntrain: [images/{train}]\nval: images/{val}\ntest: images/gone",
        );
    }),
    ("yolo", &[Boxes, Mask], |set| {
        set.images("{s}/images/{i}.png");
        set.each("{s}/labels/{i}.txt", |scene| set.yolo_polygons(scene));
        set.put("classes.txt", set.names.join("\r\n"));
    }),
    ("voc", &[Boxes, Tags], |set| {
        set.images("JPEGImages/{i}.png");
        set.each("Annotations/{i}.xml", |scene| set.voc(scene));
        set.table("ImageSets/Main/{s}.txt", "", "{i}");
    }),
    ("labelme", &[Boxes, Mask], |set| {
        set.images("{s}/{i}.png");
        set.each("{s}/{i}.json", |scene| set.labelme(scene));
    }),
    ("coco", &[Boxes, Mask, Tags], |set| {
        set.images("{s}2017/{i}.png");
        set.grouped("annotations/instances_{s}2017.json", |part| {
            part.coco("{i}.png", POLYGON).to_string()
        });
    }),
    ("coco", &[Boxes, Mask], |set| {
        set.images("images/{s}/{i}.png");
        set.put("labels.json", set.coco("{s}/{i}.png", RUNS).to_string());
    }),
    ("cvat", &[Boxes], |set| cvat(set, "box")),
    ("cvat", &[Boxes, Mask], |set| cvat(set, "polygon")),
    ("cvat", &[Boxes, Mask], |set| cvat(set, "mask")),
    ("cvat", &[Class], |set| cvat(set, "tag")),
    ("label_studio", &[Boxes], |set| {
        label_studio(set, "rectangle")
    }),
    ("label_studio", &[Boxes, Mask], |set| {
        label_studio(set, "polygon")
    }),
    ("label_studio", &[Class], |set| label_studio(set, "choices")),
    ("table", &[Boxes], |set| {
        set.images("images/{i}.png");
        set.table_with("{s}.csv", "annotator,id,image,label", |scene| {
            let regions = json!(set.studio_regions(scene, "rectangle")).to_string();
            format!(
                "1,{{n}},http://localhost:8080/data/{{i}}.png?x=1,\"{}\"",
                regions.replace('"', "\"\"")
            )
        });
    }),
];

fn cvat(set: &Set<'_>, element: &str) {
    set.images("images/{s}/{i}.png");
    set.put("annotations.xml", set.cvat(element));
}

fn label_studio(set: &Set<'_>, kind: &str) {
    set.images("images/{i}.png");
    set.grouped("{s}.json", |part| part.label_studio(kind));
}

const NAMES: [&[&str]; 3] = [
    &["cat", "dog"],
    &["apple", "lim\u{f3}n", "sweet plum"],
    &["bus", "car", "mask", "van"],
];
const SPLITS: [[&str; 2]; 3] = [["train", "val"], ["Training", "Test"], ["train", "valid"]];

fn check(seed: u64) {
    let mut problems = Vec::new();
    for (number, (layout, targets, writer)) in WRITERS.iter().enumerate() {
        let folder = TempDir::new().unwrap();
        let (top, turn) = (folder.path().join("set"), seed as usize + number);
        let root = top.join(["", "download/v2"][turn / 3 % 2]);
        let mut set = Set::new(&root, seed, NAMES[turn % 3]);
        set.splits = SPLITS[(turn + turn / 3) % 3];
        writer(&set);
        let path = match turn % 4 {
            0 => packed(&top, "zip", writers::zip),
            1 => packed(&top, "tar", writers::tar),
            _ => top,
        };
        let misjudged = misjudged(&set, &path, targets);
        problems.extend(
            misjudged.map(|problem| format!("seed {seed}, writer {number} ({layout}): {problem}")),
        );
        for target in *targets {
            let problem = match set.read(&path, *target, &Choices::default()) {
                Ok(read) if read.images.layout.unwrap().name() != *layout => {
                    Some(format!("{:?}", read.images))
                }
                Ok(read) => set
                    .difference(&read, *target, true)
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

/// Whether a built-in network gets one of the targets by default, and the right classes for each.
fn misjudged(set: &Set<'_>, path: &std::path::Path, targets: &[Target]) -> Option<String> {
    let classes = set.names.len() as u32;
    let expected = Vec::from_iter(targets.iter().map(|target| match target {
        Class | Target::Number => None,
        Tags => Some((TaskName::MultiLabel, classes)),
        Boxes => Some((TaskName::Detection, classes)),
        Mask => Some((TaskName::Segmentation, classes + 1)),
    }));
    let found = |task| {
        let found = Files::default().recognise_task(path, task, None, &Choices::default());
        found
            .map(|(_, data)| data.map(|data| (data.task, data.classes)))
            .map_err(|error| error.to_string())
    };
    let default = found(None);
    if !default
        .as_ref()
        .is_ok_and(|default| expected.contains(default))
    {
        return Some(format!("{default:?} by default"));
    }
    let mut named = expected
        .iter()
        .flatten()
        .map(|one| (found(Some(one.0)), *one));
    let wrong = named.find(|(found, expected)| *found != Ok(Some(*expected)));
    wrong.map(|(found, expected)| format!("{found:?}, not {expected:?}"))
}

fn packed(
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
