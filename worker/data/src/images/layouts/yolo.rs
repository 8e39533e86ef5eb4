//! The YOLO layout: one text file of boxes or polygons per image, and a YAML file that lists the
//! classes and splits.
//!
//! ```text
//! data.yaml             train: images/train
//!                       names: [cat, dog]
//! images/train/a.jpg
//! labels/train/a.txt    1 0.5 0.5 0.2 0.3            class, centre x and y, width, height
//!                       0 0.1 0.1 0.4 0.1 0.2 0.6    class, points of a polygon
//! ```

pub mod yaml;

use std::path::{Path, PathBuf};

use convoy_common::spec::{BoxFormat, LabelsSpec};

use super::SplitRequest;
use super::paired::ImageSet;
use crate::files::Files;
use crate::images::class_list::names_by_index;
use crate::images::error::{ImagesError, invalid, quote_truncated, unusable};
use crate::images::folders::{has_extension, images_within};
use crate::images::lookup::parent;
use crate::images::names::SplitRole;
use crate::images::samples::LabelInterner;
use crate::images::samples::annotation::{AnnotatedObject, Annotation};
use crate::images::samples::boxes::CoordinateUnit;
use crate::images::samples::cells::strip_zero_fraction;
use crate::images::samples::regions::Shape;
use crate::images::sheet::{self, non_empty_lines};

/// Coordinates are fractions of the image size. Rounding can put them slightly outside 0 to 1.
const COORDINATE_RANGE: std::ops::RangeInclusive<f64> = -0.1..=1.1;

/// The annotation of an image without objects.
pub(crate) fn empty() -> Annotation {
    Annotation::new(CoordinateUnit::Normalized, Vec::new())
}

pub(crate) fn parse(
    text: &str,
    labels_spec: &LabelsSpec,
    label_interner: &mut LabelInterner,
) -> Result<Annotation, String> {
    let mut parse_object = |line: &str| {
        let mut words = line.split_whitespace();
        let label = strip_zero_fraction(words.next()?);
        let coordinate = |word: &str| {
            word.replace(',', ".")
                .parse()
                .ok()
                .filter(|coordinate| COORDINATE_RANGE.contains(coordinate))
        };
        // With `box_format` set, every line is a box, and any further numbers are ignored.
        let max_numbers = if labels_spec.box_format.is_some() {
            4
        } else {
            usize::MAX
        };
        let coordinates: Vec<f64> = words
            .take(max_numbers)
            .map(coordinate)
            .collect::<Option<_>>()?;
        // Exactly four numbers are a box. Otherwise they must be three or more points.
        if let Ok(numbers) = coordinates[..].try_into() {
            return Some(AnnotatedObject::from_box(
                label_interner.add(label),
                BoxFormat::Cxcywh.edges(numbers),
            ));
        }
        let points = Vec::from_iter(coordinates.iter().map(|coordinate| *coordinate as f32));
        let polygon = Shape::flat_polygon(&points)
            .ok()
            .filter(|_| points.len() >= 6)?;
        Some(AnnotatedObject::from_shape(
            label_interner.add(label),
            polygon,
        ))
    };
    let hint = "a YOLO label must be `class x_center y_center width height` or `class x1 y1 x2 y2 ...`, with coordinates from 0 to 1";
    let objects = non_empty_lines(text).map(|(number, line)| {
        parse_object(line)
            .ok_or_else(|| format!("line {number} is {}; {hint}", quote_truncated(line)))
    });
    Ok(Annotation::new(
        CoordinateUnit::Normalized,
        objects.collect::<Result<_, _>>()?,
    ))
}

pub fn is_config(path: &Path) -> bool {
    has_extension(path, &["yaml", "yml"])
}

/// A YAML file with classes and splits.
pub struct YoloConfig {
    path: PathBuf,
    pub keys: yaml::TopLevelKeys,
    /// Describes a character in the file that only looks like a space; see
    /// [`yaml::find_unusual_space`].
    unusual_space: Option<String>,
}

impl YoloConfig {
    pub fn read(files: &Files, path: &Path) -> Result<Self, ImagesError> {
        Self::read_up_to(files, path, None)
    }

    /// Like [`Self::read`], but ignores syntax errors after `last_key`.
    pub(crate) fn read_up_to(
        files: &Files,
        path: &Path,
        last_key: Option<&str>,
    ) -> Result<Self, ImagesError> {
        let text = sheet::read_text(files, path)?;
        let unusual_space = yaml::find_unusual_space(&text);
        let keys = yaml::top_level_keys(&text, last_key).map_err(|error| {
            let cause = unusual_space.as_ref().unwrap_or(&error);
            unusable(path, format!("it is not valid YAML: {cause}"))
        })?;
        let mentions_classes = text.contains("names") || text.contains("nc:");
        let config = Self {
            path: path.to_path_buf(),
            keys,
            unusual_space: unusual_space.filter(|_| mentions_classes),
        };
        // This is only a warning, because earlier releases trained on whatever they could parse
        // from such a file, and those jobs must still resume.
        if let Some(reason) = &config.unusual_space {
            files
                .audit
                .warn(format!("{path:?} may be misread: {reason}"));
        }
        Ok(config)
    }

    /// Fails if keys may have been lost through a character that only looks like a space.
    pub fn check_spaces(&self) -> Result<(), ImagesError> {
        let reason = self.unusual_space.as_ref();
        reason.map_or(Ok(()), |reason| Err(unusable(&self.path, reason.as_str())))
    }

    /// The values of a top-level key, without empty and null ones.
    pub fn values(&self, key: &str) -> impl Iterator<Item = &String> {
        let texts = self.keys.get(key).into_iter().flat_map(|(texts, _)| texts);
        texts.filter(|text| !["", "~", "null"].contains(&text.as_str()))
    }

    /// Reads `names`, which is either a list or a map from index to name.
    pub(crate) fn class_names(&self) -> Result<Vec<String>, ImagesError> {
        let Some((words, is_map)) = self.keys.get("names") else {
            return Ok(Vec::new());
        };
        if !is_map {
            return Ok(words.clone());
        }
        let pairs = words.as_chunks().0.iter().cloned();
        let normalise_index = |index: String| {
            index
                .parse()
                .map_or(index, |index: usize| index.to_string())
        };
        let names = names_by_index(
            pairs
                .map(|[index, name]| (normalise_index(index), name))
                .collect(),
        );
        names.map_err(|reason| unusable(&self.path, reason))
    }

    /// Resolves a path from the config. Such paths often come from another machine or have an extra
    /// `..`, so their suffixes are tried too.
    fn resolve(&self, files: &Files, raw_path: &str) -> Option<PathBuf> {
        let (folder, raw_path) = (
            parent(&self.path),
            PathBuf::from(raw_path.replace('\\', "/")),
        );
        let names = Vec::from_iter(raw_path.iter());
        let suffixes = (0..names.len()).map(|skipped| PathBuf::from_iter(&names[skipped..]));
        // Never drop the folder that names the split: `train/images` must not become `images`.
        let suffixes = suffixes
            .take_while(|suffix| SplitRole::from_path(suffix) == SplitRole::from_path(&raw_path));
        // Each suffix, longest first, is tried in the config's folder and then below its `path`
        // key.
        let bases = self
            .values("path")
            .map(|base| folder.join(base))
            .chain([folder.to_path_buf()]);
        let bases = Vec::from_iter(bases);
        let paths =
            Vec::from_iter(suffixes.flat_map(|suffix| {
                Vec::from_iter(bases.iter().rev().map(|base| base.join(&suffix)))
            }));
        // Prefer paths inside the config's folder: others may point to a different dataset by
        // accident.
        let is_inside = |path: &&PathBuf| {
            path.strip_prefix(folder)
                .is_ok_and(|rest| rest.iter().all(|name| name != "..") && rest.is_relative())
        };
        let mut paths = paths.iter().filter(is_inside).chain(&paths);
        Some(
            paths
                .find(|path| files.exists(path))?
                .components()
                .collect(),
        )
    }
}

/// Collects the images from the folders and list files that the YAML file gives for the split.
pub fn image_sets(request: &SplitRequest<'_>) -> Result<Vec<ImageSet>, ImagesError> {
    let config = YoloConfig::read(request.files, request.path)?;
    let key = request.subset.unwrap_or(if request.key == "data.train" {
        "train"
    } else {
        "val"
    });
    let mut sets: Vec<ImageSet> = Vec::new();
    for raw_path in config.values(key) {
        let reason = || {
            invalid(format!(
                "`{key}` points to {}, but no such folder or image list was found",
                quote_truncated(raw_path)
            ))
            .hint("correct the path")
        };
        let path = &config
            .resolve(request.files, raw_path)
            .ok_or_else(|| unusable(request.path, reason()))?;
        let (folder, files) = match request.files.is_dir(path) {
            true => (path.as_path(), images_within(request.files, path)?),
            false => (
                parent(request.path),
                SplitRequest { path, ..*request }.listed_images(parent(request.path))?,
            ),
        };
        // Consecutive images of the same folder form one set.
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
                    labels: Some(labels_folder(request.files, images)),
                }),
            }
        }
    }
    Ok(sets)
}

/// Follows Ultralytics: replaces the last `images` in the path with `labels`, and falls back to the
/// image folder.
fn labels_folder(files: &Files, images: &Path) -> PathBuf {
    let mut ancestors = images.ancestors();
    if let Some(images_root) = ancestors.find(|ancestor| ancestor.ends_with("images")) {
        let labels_root = images_root.with_file_name("labels");
        if files.is_dir(&labels_root) {
            return labels_root.join(images.strip_prefix(images_root).unwrap_or(images));
        }
    }
    images.to_path_buf()
}
