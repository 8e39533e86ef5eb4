//! YOLO: a text file of boxes or polygons for each image, and a YAML file with classes and splits.

pub(super) mod yaml;

use std::path::{Path, PathBuf};

use convoy_common::spec::{BoxFormat, DataLayout, LabelsSpec};

use super::Request;
use super::paired::ImageSet;
use crate::files::{self, audit};
use crate::images::class_list::{self, by_index};
use crate::images::error::{ImagesError, cut, unusable};
use crate::images::folders::{has_extension, images_within};
use crate::images::lookup::parent;
use crate::images::recognition::names::{Role, shown};
use crate::images::recognition::{Content, Part, Survey, spread};
use crate::images::samples::Labels;
use crate::images::samples::annotation::{Annotated, Annotation};
use crate::images::samples::boxes::Unit;
use crate::images::samples::cells::whole;
use crate::images::samples::regions::Shape;
use crate::images::sheet::{self, filled_lines};

/// Its numbers are shares of the image; tools round them a little beyond it.
const SHARES: std::ops::RangeInclusive<f64> = -0.1..=1.1;

/// What label files with these texts hold, if they are YOLO's.
pub(crate) fn content(texts: &[String]) -> Option<Content> {
    let lines = texts.iter().flat_map(|text| filled_lines(text));
    let numbers = |(_, line): (u64, &str)| {
        let numbers = line.split_whitespace().skip(1);
        let are_numbers = numbers
            .clone()
            .all(|word| word.replace(',', ".").parse::<f64>().is_ok());
        if are_numbers { numbers.count() } else { 0 }
    };
    let counts = Vec::from_iter(lines.map(numbers));
    let objects = counts.iter().filter(|count| **count >= 4).count();
    (!texts.is_empty() && 2 * objects >= counts.len()).then_some(Content {
        has_boxes: true,
        has_masks: counts.is_empty() || counts.iter().any(|count| *count >= 6),
        has_tags: false,
    })
}

pub(crate) fn empty() -> Annotation {
    Annotation::new(Unit::Shares, Vec::new())
}

pub(crate) fn parse(
    text: &str,
    keys: &LabelsSpec,
    labels: &mut Labels,
) -> Result<Annotation, String> {
    let mut object = |line: &str| {
        let mut words = line.split_whitespace();
        let label = whole(words.next()?);
        let share = |word: &str| {
            word.replace(',', ".")
                .parse()
                .ok()
                .filter(|share| SHARES.contains(share))
        };
        let count = if keys.box_format.is_some() {
            4
        } else {
            usize::MAX
        };
        let shares: Vec<f64> = words.take(count).map(share).collect::<Option<_>>()?;
        if let Ok(numbers) = shares[..].try_into() {
            return Some(Annotated::from_box(
                labels.add(label),
                BoxFormat::Cxcywh.edges(numbers),
            ));
        }
        let points = Vec::from_iter(shares.iter().map(|share| *share as f32));
        let polygon = Shape::flat_polygon(&points)
            .ok()
            .filter(|_| points.len() >= 6)?;
        Some(Annotated::from_shape(labels.add(label), polygon))
    };
    let form = "YOLO's lines have a class, then x and y of the centre, width and height, or the points of a polygon, each from 0 to 1";
    let objects = filled_lines(text).map(|(number, line)| {
        object(line).ok_or_else(|| format!("line {number} is {}; {form}", cut(line)))
    });
    Ok(Annotation::new(
        Unit::Shares,
        objects.collect::<Result<_, _>>()?,
    ))
}

/// Refuses label files that number their classes otherwise than those read before, going by the
/// list in their `folder` or above it. They are read with the names `applied`.
pub(super) fn check_classes(folder: &Path, applied: &[String]) -> Result<(), ImagesError> {
    let folders = folder.ancestors().take(2);
    let mut lists =
        folders.flat_map(|folder| ["classes.txt", "obj.names"].map(|name| folder.join(name)));
    let read = |file: PathBuf| Some((class_list::read(&file).ok()?.names, file));
    let Some((names, file)) = audit::unrecorded(|| lists.find_map(read)) else {
        return Ok(());
    };
    let list = audit::LocalClasses {
        file: file.clone(),
        is_applied: names == applied,
        names,
    };
    let Some(other) = audit::conflicting_classes(list) else {
        return Ok(());
    };
    let reason = format!(
        "it numbers the classes otherwise than {other:?}, so labels would be swapped; delete it if it is outdated. To match classes by name, give each split a folder with images, labels and classes.txt, and use neither data.labels.class_names nor a YAML file"
    );
    audit::refuse_new_job(unusable(&file, reason))
}

pub(crate) fn is_config(path: &Path) -> bool {
    has_extension(path, &["yaml", "yml"])
}

/// A YAML file with classes and splits.
pub(crate) struct Config {
    path: PathBuf,
    keys: yaml::Keys,
}

impl Config {
    pub(crate) fn read(path: &Path) -> Result<Self, ImagesError> {
        Self::read_up_to(path, None)
    }

    /// What follows the key `last` may be anything.
    pub(crate) fn read_up_to(path: &Path, last: Option<&str>) -> Result<Self, ImagesError> {
        let keys = yaml::top_level(&sheet::text(path)?, last);
        Ok(Self {
            path: path.to_path_buf(),
            keys: keys.map_err(|error| unusable(path, format!("it is no YAML: {error}")))?,
        })
    }

    fn texts(&self, key: &str) -> impl Iterator<Item = &String> {
        let texts = self.keys.get(key).into_iter().flat_map(|(texts, _)| texts);
        texts.filter(|text| !["", "~", "null"].contains(&text.as_str()))
    }

    /// `names` is a list, or a map from indexes.
    pub(crate) fn class_names(&self) -> Result<Vec<String>, ImagesError> {
        let Some((words, is_map)) = self.keys.get("names") else {
            return Ok(Vec::new());
        };
        if !is_map {
            return Ok(words.clone());
        }
        let pairs = words.as_chunks().0.iter().cloned();
        let plain = |index: String| {
            index
                .parse()
                .map_or(index, |index: usize| index.to_string())
        };
        let names = by_index(pairs.map(|[index, name]| (plain(index), name)).collect());
        names.map_err(|reason| unusable(&self.path, reason))
    }

    /// Paths in it are often those of another machine, or begin with a `..` too many.
    fn resolve(&self, written: &str) -> Option<PathBuf> {
        let (folder, written) = (
            parent(&self.path),
            PathBuf::from(written.replace('\\', "/")),
        );
        let names = Vec::from_iter(written.iter());
        let tails = (0..names.len()).map(|skipped| PathBuf::from_iter(&names[skipped..]));
        let tails = tails.take_while(|tail| Role::from_path(tail) == Role::from_path(&written));
        let bases = self
            .texts("path")
            .map(|base| folder.join(base))
            .chain([folder.to_path_buf()]);
        let bases = Vec::from_iter(bases);
        let paths = Vec::from_iter(
            tails.flat_map(|tail| Vec::from_iter(bases.iter().rev().map(|base| base.join(&tail)))),
        );
        // What lies beside the file comes before another dataset that its paths happen to reach.
        let is_inside = |path: &&PathBuf| {
            path.strip_prefix(folder)
                .is_ok_and(|rest| rest.iter().all(|name| name != "..") && rest.is_relative())
        };
        let mut paths = paths.iter().filter(is_inside).chain(&paths);
        Some(
            paths
                .find(|path| files::exists(path))?
                .components()
                .collect(),
        )
    }
}

/// The images of the folders and lists under one key of the YAML file.
pub(crate) fn sets(request: &Request<'_>) -> Result<Vec<ImageSet>, ImagesError> {
    let config = Config::read(request.path)?;
    let key = request.subset.unwrap_or(if request.key == "data.train" {
        "train"
    } else {
        "val"
    });
    let mut sets: Vec<ImageSet> = Vec::new();
    for written in config.texts(key) {
        let reason = || {
            format!(
                "{key} is {}, and there is no such folder or list beside it; correct it",
                cut(written)
            )
        };
        let path = &config
            .resolve(written)
            .ok_or_else(|| unusable(request.path, reason()))?;
        let (folder, files) = match files::is_dir(path) {
            true => (path.as_path(), images_within(path)?),
            false => (
                parent(request.path),
                Request { path, ..*request }.listed_images(parent(request.path))?,
            ),
        };
        for file in files.iter().map(|file| folder.join(file)) {
            let (images, name) = (
                parent(&file),
                PathBuf::from(file.file_name().unwrap_or_default()),
            );
            match sets.last_mut().filter(|set| set.images == images) {
                Some(set) => set.files.push(name),
                None => sets.push(ImageSet {
                    images: images.to_path_buf(),
                    files: vec![name],
                    labels: Some(labels_of(images)),
                }),
            }
        }
    }
    Ok(sets)
}

/// As Ultralytics finds them: `labels` for the last `images` in the path, or else beside the images.
fn labels_of(images: &Path) -> PathBuf {
    let named = images.ancestors().find(|above| above.ends_with("images"));
    let named = named.map(|top| {
        (
            top.with_file_name("labels"),
            images.strip_prefix(top).unwrap_or(images),
        )
    });
    let mirrored = named.filter(|(labels, _)| files::is_dir(labels));
    mirrored.map_or_else(
        || images.to_path_buf(),
        |(labels, below)| labels.join(below),
    )
}

/// Replaces the parts that YOLO's folders gave by the splits of a YAML file, if one has them.
pub(crate) fn with_configs(survey: &Survey<'_>, mut parts: Vec<Part>) -> Vec<Part> {
    let own = parts.iter().filter(|part| part.layout == DataLayout::Yolo);
    let Some(model) = own.min_by_key(|part| part.fit.clone()).cloned() else {
        return parts;
    };
    let is_meant = |path: &&Path| survey.named.as_ref().is_none_or(|named| named == path);
    let configs = survey
        .documents(&["yaml", "yml"])
        .into_iter()
        .filter(is_meant);
    let configured = Vec::from_iter(configs.flat_map(|path| splits(survey, path, &model)));
    if configured.iter().any(|part| part.role == Some(Role::Train)) {
        parts.retain(|part| part.layout != DataLayout::Yolo);
        parts.extend(configured);
    }
    parts
}

fn splits(survey: &Survey<'_>, path: &Path, model: &Part) -> Vec<Part> {
    let file = survey.root.join(path);
    let Some(config) = survey.readable(path, Config::read(&file)) else {
        return Vec::new();
    };
    let spec = convoy_common::spec::ImagesSpec::new(file.clone(), None);
    let part = |key: &String| {
        let role = Role::from_name(key).filter(|_| key.len() <= "validation".len())?;
        let is_copy = !role.is_training() && config.texts(key).eq(config.texts("train"));
        let request = Request {
            key: "data.train",
            path: &file,
            images: None,
            labels: None,
            subset: Some(key),
            spec: &spec,
            task: survey.task,
            is_address: false,
        };
        // Exports name a test split that they don't have.
        let sets = if role == Role::Test {
            sets(&request).ok()
        } else {
            survey.readable(path, sets(&request))
        }?;
        let has_labels =
            |set: &ImageSet| survey.has_others_in(set.labels.as_deref().unwrap_or(&set.images));
        let files = sets.iter().flat_map(|set| {
            set.files
                .iter()
                .map(|file| survey.relative(&set.images.join(file)))
        });
        let files = Vec::from_iter(files);
        (!is_copy && sets.iter().any(has_labels)).then(|| Part {
            subset: Some(key.clone()),
            role: Some(role),
            samples: files.len(),
            examples: spread(&files, 2_000).cloned().collect(),
            keys: LabelsSpec {
                box_format: config
                    .keys
                    .contains_key("kpt_shape")
                    .then_some(BoxFormat::Cxcywh),
                ..LabelsSpec::default()
            },
            evidence: format!("{} lists the splits", shown(path)),
            ..Part::new(DataLayout::Yolo, path, model.fit.clone())
        })
    };
    match config.keys.contains_key("names") || config.keys.contains_key("nc") {
        true => config.keys.keys().filter_map(part).collect(),
        false => Vec::new(),
    }
}
