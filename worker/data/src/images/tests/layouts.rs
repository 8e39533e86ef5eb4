//! Datasets are written in every layout, recognised, and read back.

mod cases;
mod doubts;
mod hugging_face;
mod notation;
mod parquet_writer;
mod property;
mod shards;
mod tasks;
mod writers;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use convoy_common::order::SplitMix64;
use convoy_common::spec::{DataSpec, ImagesSpec};
use convoy_common::task::{MISSING, Task};
use image::{GrayImage, ImageFormat, RgbImage};
use serde_json::json;
use tempfile::TempDir;

use super::{encoded, write};
use crate::{Choices, Dataset, Files, Splits};

const WIDTH: u32 = 24;
const HEIGHT: u32 = 16;

/// What the network learns.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Target {
    Class,
    Tags,
    Boxes,
    Mask,
    Number,
}

/// An image with one or two rectangles of different classes.
#[derive(Clone, Debug)]
struct Scene {
    id: String,
    is_test: bool,
    /// Class, left, top, width, height; the first is the larger.
    objects: Vec<[u32; 5]>,
}

impl Scene {
    fn class(&self) -> usize {
        self.objects[0][0] as usize
    }

    fn mask(&self) -> GrayImage {
        GrayImage::from_fn(WIDTH, HEIGHT, |x, y| {
            let covers = |[_, left, top, width, height]: &&[u32; 5]| {
                (*left..left + width).contains(&x) && (*top..top + height).contains(&y)
            };
            let object = self.objects.iter().find(covers);
            [object.map_or(0, |object| object[0] as u8 + 1)].into()
        })
    }

    fn number(&self) -> u32 {
        1_000 + 100 * self.objects[0][3]
    }
}

/// Scenes, and the folder that they are written to.
#[derive(Clone)]
struct Set<'a> {
    root: &'a Path,
    scenes: Vec<Scene>,
    /// Sorted.
    names: Vec<String>,
    /// What `{s}` stands for.
    splits: [&'static str; 2],
}

impl<'a> Set<'a> {
    fn new(root: &'a Path, seed: u64, names: &[&str]) -> Self {
        let (mut random, classes) = (SplitMix64::new(seed), names.len() as u32);
        let mut below = |bound: u32| (random.draw() % u64::from(bound)) as u32;
        let scene = |index: u32| {
            let first = [
                index % classes,
                below(4),
                below(5),
                6 + below(3),
                7 + below(4),
            ];
            let second = [
                (index + 1) % classes,
                14 + below(3),
                below(8),
                2 + below(4),
                2 + below(5),
            ];
            Scene {
                id: format!("im{index:03}"),
                is_test: index >= 8 * classes,
                objects: [first, second][..1 + below(2) as usize].to_vec(),
            }
        };
        Self {
            root,
            scenes: (0..11 * classes).map(scene).collect(),
            names: names.iter().map(ToString::to_string).collect(),
            splits: ["train", "val"],
        }
    }

    fn only(&self, is_kept: impl Fn(&Scene) -> bool) -> Self {
        let mut part = self.clone();
        part.scenes.retain(is_kept);
        part
    }

    fn train(&self) -> Self {
        self.only(|scene| !scene.is_test)
    }

    fn test(&self) -> Self {
        self.only(|scene| scene.is_test)
    }

    fn put(&self, name: &str, content: impl AsRef<[u8]>) {
        write(self.root, name, content.as_ref());
    }

    /// Replaces `{s}` by the split, `{c}` by the class, `{n}` by its index and `{i}` by the id.
    fn fill(&self, pattern: &str, scene: &Scene) -> String {
        pattern
            .replace("{s}", self.splits[usize::from(scene.is_test)])
            .replace("{c}", &self.names[scene.class()])
            .replace("{n}", &scene.class().to_string())
            .replace("{i}", &scene.id)
    }

    fn each<C: AsRef<[u8]>>(&self, pattern: &str, content: impl Fn(&Scene) -> C) {
        for scene in &self.scenes {
            self.put(&self.fill(pattern, scene), content(scene));
        }
    }

    /// Noise, as no mask has it.
    fn images(&self, pattern: &str) {
        let mut random = SplitMix64::new(1);
        let noise = RgbImage::from_fn(WIDTH, HEIGHT, |_, _| [random.draw() as u8; 3].into());
        let png = encoded(&noise.into(), ImageFormat::Png);
        self.each(pattern, |_| &png);
    }

    fn masks(&self, pattern: &str) {
        self.each(pattern, |scene| {
            encoded(&scene.mask().into(), ImageFormat::Png)
        });
    }

    /// A file for each value of the pattern, made of its scenes.
    fn grouped(&self, pattern: &str, content: impl Fn(&Self) -> String) {
        for scene in &self.scenes {
            let name = self.fill(pattern, scene);
            if !self.root.join(&name).exists() {
                self.put(
                    &name,
                    content(&self.only(|other| self.fill(pattern, other) == name)),
                );
            }
        }
    }

    /// The rows are patterns too.
    fn table_with(&self, pattern: &str, header: &str, row: impl Fn(&Scene) -> String) {
        self.grouped(pattern, |part| {
            let rows = part
                .scenes
                .iter()
                .map(|scene| part.fill(&row(scene), scene) + "\n");
            let header = [header, "\n"].into_iter().filter(|_| !header.is_empty());
            header.map(str::to_owned).chain(rows).collect()
        });
    }

    fn table(&self, pattern: &str, header: &str, row: &str) {
        self.table_with(pattern, header, |_| row.to_owned());
    }

    fn name(&self, object: &[u32; 5]) -> &str {
        &self.names[object[0] as usize]
    }

    /// A line for each object.
    fn lines(&self, scene: &Scene, line: impl Fn(&str, [u32; 5]) -> String) -> String {
        let lines = scene
            .objects
            .iter()
            .map(|object| line(self.name(object), *object));
        Vec::from_iter(lines).join("\n")
    }

    fn task(&self, target: Target) -> Task {
        let (images, classes) = (
            [3, HEIGHT as usize, WIDTH as usize],
            self.names.len() as u32,
        );
        let (field, classes) = match target {
            Target::Class => return Task::classifier(images, classes),
            Target::Tags => (json!({"name": "labels", "kind": "classes"}), classes),
            Target::Boxes => (
                json!({"name": "objects", "kind": "boxes", "length": 2, "nms_iou": 0.5}),
                classes,
            ),
            Target::Mask => (
                json!({"name": "mask", "kind": "mask", "ignore": 255}),
                classes + 1,
            ),
            Target::Number => (
                json!({"name": "value", "kind": "numbers", "length": 1}),
                classes,
            ),
        };
        let task = serde_json::from_value(json!({ "targets": [field] })).unwrap();
        Task {
            images,
            classes,
            ..task
        }
    }

    /// The values that a scene must be read as.
    fn expected(&self, scene: &Scene, target: Target) -> Vec<f32> {
        let has = |class| scene.objects.iter().any(|object| object[0] == class);
        let row = |index: usize| match scene.objects.get(index) {
            Some([class, x, y, width, height]) => {
                [*x, *y, x + width, y + height, *class, 0].map(|value| value as f32)
            }
            None => [0.0, 0.0, 0.0, 0.0, MISSING, 0.0],
        };
        match target {
            Target::Class => vec![scene.class() as f32],
            Target::Tags => (0..self.names.len() as u32)
                .map(|class| f32::from(has(class)))
                .collect(),
            Target::Boxes => [row(0), row(1)].concat(),
            Target::Mask => scene.mask().iter().map(|value| f32::from(*value)).collect(),
            Target::Number => vec![scene.number() as f32],
        }
    }

    /// The splits that `convoy new` would find at `path`, and all its notes.
    fn read(&self, path: &Path, target: Target, choices: &Choices) -> Result<Read, String> {
        let found = Files::default().recognise(path, &self.task(target), choices);
        let found = found.map_err(|error| error.to_string())?;
        let mut read = self.read_spec(found.images, target)?;
        read.notes += &found.notes.join("\n");
        Ok(read)
    }

    fn read_spec(&self, images: ImagesSpec, target: Target) -> Result<Read, String> {
        let task = Some(self.task(target)).filter(|task| !task.is_classifier);
        let spec = DataSpec::from(ImagesSpec {
            image_size: Some(8),
            test_share: images.test.is_none().then_some(0.4),
            ..images.clone()
        });
        // As a worker gets it.
        let spec = serde_json::from_value(serde_json::to_value(spec).unwrap()).unwrap();
        let opened = Files::default().inspect(&spec, None, task.as_ref(), true);
        let (splits, notes) = opened.map_err(|error| error.to_string())?;
        Ok(Read {
            images,
            splits,
            notes: notes.join("\n"),
        })
    }

    /// Every scene is there once with its target, and in its own split if the data have splits.
    fn difference(&self, read: &Read, target: Target, has_splits: bool) -> Option<String> {
        let mut found = BTreeMap::new();
        for (is_test, split) in [(false, &read.splits.train), (true, &read.splits.test)] {
            for index in 0..split.len() {
                let (id, values) = sample(&**split, index);
                if found
                    .insert(id.clone(), (is_test && has_splits, values))
                    .is_some()
                {
                    return Some(format!("{id} is there twice"));
                }
            }
        }
        let expected = |scene: &Scene| {
            (
                scene.id.clone(),
                (scene.is_test && has_splits, self.expected(scene, target)),
            )
        };
        let expected = BTreeMap::from_iter(self.scenes.iter().map(expected));
        let mut ids = expected.keys().chain(found.keys());
        let wrong = ids.find(|id| expected.get(*id) != found.get(*id));
        let wrong =
            wrong.map(|id| format!("{id} is {:?}, not {:?}", found.get(id), expected.get(id)));
        let names = read.splits.train.class_names();
        let are_named =
            names.ends_with(&self.names) || names.last().unwrap().parse::<u32>().is_ok();
        let wrong = wrong.or((!are_named).then(|| format!("the classes are {names:?}")));
        let has_own_test = read.images.test.is_some();
        wrong.or((has_own_test != has_splits).then(|| format!("own test split: {has_own_test}")))
    }
}

struct Read {
    images: ImagesSpec,
    splits: Splits,
    notes: String,
}

/// Its id, and its values to a hundredth.
fn sample(split: &dyn Dataset, index: usize) -> (String, Vec<f32>) {
    let (path, mut sample) = (split.path(index).unwrap(), split.get(index, None).unwrap());
    let path = path
        .strip_prefix(std::env::temp_dir())
        .unwrap()
        .iter()
        .skip(1);
    let path = PathBuf::from_iter(path).to_string_lossy().to_lowercase();
    let is_id =
        |start: &usize| path[start + 2..].starts_with(|symbol: char| symbol.is_ascii_digit());
    let start = path
        .match_indices("im")
        .map(|(start, _)| start)
        .find(is_id)
        .unwrap();
    let values = sample
        .fields
        .pop()
        .unwrap_or_else(|| vec![sample.label.unwrap() as f32]);
    let rounded = values.iter().map(|value| (value * 100.0).round() / 100.0);
    (path[start..start + 5].to_owned(), rounded.collect())
}

/// Runs `work` on a new set of three classes.
fn with_fruit<T>(work: impl FnOnce(&Set<'_>) -> T) -> T {
    let folder = TempDir::new().unwrap();
    let root = folder.path().join("fruit");
    fs::create_dir(&root).unwrap();
    work(&Set::new(&root, 7, &["apple", "lime", "plum"]))
}
