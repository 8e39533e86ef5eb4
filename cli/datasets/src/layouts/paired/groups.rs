//! The first step in recognising layouts in which each image has its own label file or mask. Groups
//! a dataset's files by folder, type and name pattern, then matches each group of label files to
//! the images that they are named after.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::Path;

use convoy_data::images::folders::{has_extension, is_image};
use convoy_data::images::layouts::paired::{is_image_folder, label_stem};
use convoy_data::images::lookup::{file_name, fold_name, parent, stem};
use convoy_data::images::names::{SplitRole, has_label_word};
use convoy_data::images::sources::wildcard_match;

use crate::names::unique_components;
use crate::stray_masks::format_rank;
use crate::survey::Survey;

/// Files sampled from a label group to find its images.
const MAX_SAMPLED_FILES: usize = 256;
/// Limit on the groups compared for one file name. Many can match, since each class folder may
/// number its images from 0.
const MAX_COMPARED_GROUPS: usize = 1_024;
/// With more image groups than this, only those with a label-like name are considered as masks.
const MAX_UNNAMED_FOLDERS: usize = 16;
const SEPARATORS: [char; 4] = ['_', '-', '.', ' '];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FileType {
    Image,
    Text,
    Xml,
    Json,
}

/// The files of one folder that have the same type and affix.
struct Group<'s> {
    folder: &'s Path,
    file_type: FileType,
    /// The name pattern, if it marks the files as labels, such as `*_mask`.
    affix: Option<String>,
    files: Vec<&'s Path>,
}

/// Label files of one folder that are named after the images of one folder.
pub(super) struct Pair<'s> {
    pub(super) images: &'s Path,
    pub(super) labels: &'s Path,
    pub(super) file_type: FileType,
    /// The file name patterns: `[images, labels]`.
    pub(super) patterns: [String; 2],
    pub(super) count: usize,
    /// An evenly spaced sample of the label files.
    pub(super) examples: Vec<&'s Path>,
}

/// Groups the images and possible label files by folder, file type and label affix.
fn groups<'s>(survey: &'s Survey<'_>) -> Vec<Group<'s>> {
    let mut groups: BTreeMap<_, Vec<&Path>> = BTreeMap::new();
    let same_stem = survey
        .images
        .chunk_by(|a, b| stem(a) == stem(b) && parent(a) == parent(b));
    // `a.png` beside `a.jpg` may be its mask.
    let same_stem = same_stem.filter(|files| files.len() > 1);
    let mask_like: HashSet<_> = same_stem
        .filter_map(|files| files.iter().max_by_key(|file| format_rank(file)))
        .collect();
    for file in survey.images.iter().chain(&survey.other_files) {
        let file_type = match file {
            _ if is_image(file) => FileType::Image,
            _ if has_extension(file, &["txt"]) => FileType::Text,
            _ if has_extension(file, &["xml"]) => FileType::Xml,
            _ if has_extension(file, &["json"]) => FileType::Json,
            _ => continue,
        };
        let affix = (file_type == FileType::Image).then(|| label_affix(&stem(file)));
        let by_extension = || Some(format!("*.{}", mask_like.get(file)?.extension()?.display()));
        let affix = affix.flatten().or_else(by_extension);
        let key = (parent(file), file_type, affix);
        groups.entry(key).or_default().push(file);
    }
    let group = |((folder, file_type, affix), files)| Group {
        folder,
        file_type,
        affix,
        files,
    };
    groups.into_iter().map(group).collect()
}

/// The pattern that marks a file as a label: `*_mask` for `001_mask`, `mask_*` for `mask_001`.
fn label_affix(stem: &str) -> Option<String> {
    // Try the last two suffixes and take the longer that fits: `_mask_1` rather than `_1`.
    let starts = stem.rmatch_indices(SEPARATORS).take(2);
    let suffixes = starts.map(|(start, _)| &stem[start..]);
    let starts_with_label_word =
        |suffix: &&str| has_label_word(suffix[1..].split(SEPARATORS).next().unwrap_or_default());
    if let Some(suffix) = suffixes.filter(starts_with_label_word).last() {
        return Some(format!("*{suffix}"));
    }
    let prefix = prefix(stem);
    let is_word = prefix
        .trim_end_matches(SEPARATORS)
        .chars()
        .all(char::is_alphabetic);
    (is_word && has_label_word(prefix)).then(|| format!("{prefix}*"))
}

/// The part of `stem` before the first digit.
fn prefix(stem: &str) -> &str {
    let end = stem.find(|symbol: char| symbol.is_ascii_digit());
    &stem[..end.unwrap_or(stem.len())]
}

impl Group<'_> {
    /// The patterns that match all of the group's file names, simplest first.
    fn patterns(&self) -> Vec<String> {
        // A single file matches any pattern derived from it, which would pair
        // `instances_train2017.json` with `2017.jpg`.
        if self.files.len() == 1 && self.file_type != FileType::Image {
            return vec!["*".to_owned()];
        }
        // A group that is defined by its extension (`*.png`) has no other pattern.
        if let Some(affix) = self.affix.as_ref().filter(|text| is_image(Path::new(text))) {
            return vec![affix.clone()];
        }
        let first = stem(self.files[0]);
        let suffixes = first.rmatch_indices(SEPARATORS).take(2);
        let suffixes = Vec::from_iter(suffixes.map(|(start, _)| &first[start..]));
        let prefix = prefix(&first);
        // For `img_001_a`, the candidates are `*`, `*_a`, `*_001_a`, `img_*` and `img_*_a`. Those
        // that repeat, or don't match every file, are removed below.
        let mut patterns = vec!["*".to_owned()];
        patterns.extend(self.affix.clone());
        patterns.extend(suffixes.iter().map(|suffix| format!("*{suffix}")));
        patterns.push(format!("{prefix}*"));
        patterns.extend(suffixes.first().map(|suffix| format!("{prefix}*{suffix}")));
        let mut seen = Vec::new();
        patterns.retain(|pattern| {
            let is_new = !seen.contains(pattern);
            seen.push(pattern.clone());
            is_new
                && self
                    .files
                    .iter()
                    .all(|file| wildcard_match(pattern, &stem(file)).is_some())
        });
        patterns
    }

    /// The part of the name that an image and its label have in common: `001` for `001_mask.png`
    /// with the pattern `*_mask`.
    fn shared_name(pattern: &str, file: &Path) -> String {
        fold_name(&label_stem(pattern, file).unwrap_or_default())
    }
}

/// Image groups, indexed by the name parts that their files may share with label files.
struct ImageIndex<'g, 's> {
    groups: Vec<(&'g Group<'s>, Vec<String>)>,
    /// Maps a shared name to the groups that have it, as `(group index, pattern index)`.
    by_name: HashMap<String, Vec<(u32, u8)>>,
    /// The groups of each folder.
    by_folder: HashMap<&'s Path, Vec<u32>>,
}

impl<'g, 's> ImageIndex<'g, 's> {
    fn new(groups: &'g [Group<'s>]) -> Self {
        let images = groups
            .iter()
            .filter(|group| group.file_type == FileType::Image);
        let groups = Vec::from_iter(images.map(|group| (group, group.patterns())));
        let (mut by_name, mut by_folder) =
            (HashMap::<_, Vec<_>>::new(), HashMap::<_, Vec<_>>::new());
        for (group_index, (group, patterns)) in (0..).zip(&groups) {
            by_folder.entry(group.folder).or_default().push(group_index);
            for (image_pattern, pattern) in (0..).zip(patterns) {
                for file in &group.files {
                    by_name
                        .entry(Group::shared_name(pattern, file))
                        .or_default()
                        .push((group_index, image_pattern));
                }
            }
        }
        Self {
            groups,
            by_name,
            by_folder,
        }
    }

    /// Finds the best image group for a label file. Returns the indexes of the group, its pattern,
    /// and the label's pattern.
    fn find_image_group(
        &self,
        labels: &Group<'s>,
        patterns: &[String],
        file: &Path,
    ) -> Option<(u32, u8, usize)> {
        let near = [labels.folder, parent(labels.folder)].map(|folder| self.by_folder.get(folder));
        let names = patterns
            .iter()
            .map(|pattern| Group::shared_name(pattern, file));
        // `a.jpg.json` belongs to `a.jpg`, so also try `a`, as a match of pattern 0 (the simplest).
        let inner_stem = is_image(Path::new(&*stem(file)))
            .then(|| (0, fold_name(&stem(Path::new(&*stem(file))))));
        let candidates = names
            .enumerate()
            .chain(inner_stem)
            .flat_map(|(label_pattern, name)| {
                let matches = self.by_name.get(&name).map_or(&[][..], Vec::as_slice);
                let is_near = |(group_index, _): &&(u32, u8)| {
                    near.iter()
                        .flatten()
                        .any(|groups| groups.contains(group_index))
                };
                // Beyond the limit, consider only the groups in the labels' folder or its parent.
                let nearby_rest = matches.iter().skip(MAX_COMPARED_GROUPS).filter(is_near);
                Vec::from_iter(
                    matches
                        .iter()
                        .take(MAX_COMPARED_GROUPS)
                        .chain(nearby_rest)
                        .map(|(group_index, image_pattern)| {
                            (*group_index, *image_pattern, label_pattern)
                        }),
                )
            });
        // The closest group wins; ties go to the simplest patterns, which have the lowest indexes.
        let scored = candidates.filter_map(|(group_index, image_pattern, label_pattern)| {
            let closeness = closeness(self.groups[group_index as usize].0, labels)?;
            Some((
                closeness,
                std::cmp::Reverse((label_pattern, image_pattern, group_index)),
            ))
        });
        let (_, std::cmp::Reverse((label_pattern, image_pattern, group_index))) = scored.max()?;
        Some((group_index, image_pattern, label_pattern))
    }
}

/// A sort key that is larger the more likely `labels` belong to `images`. `None` if they are the
/// same group or in different splits. In order of importance, the images should:
/// 1. not be named like labels themselves,
/// 2. be in the same folder as the labels,
/// 3. have few path components that the labels lack,
/// 4. be in a folder named like images (`im` matches `img` and `images`).
fn closeness(images: &Group<'_>, labels: &Group<'_>) -> Option<(bool, bool, usize, bool)> {
    let roles = SplitRole::from_path(images.folder).zip(SplitRole::from_path(labels.folder));
    if std::ptr::eq(images, labels)
        || roles.is_some_and(|(image_role, label_role)| image_role != label_role)
    {
        return None;
    }
    let distinct_names = unique_components(images.folder, labels.folder);
    let is_named_as_labels = images.affix.is_some()
        || distinct_names
            .iter()
            .any(|name| has_label_word(name) && !name.to_lowercase().contains("im"));
    let is_named_as_images =
        images.folder.ancestors().any(is_image_folder) || file_name(images.folder).contains("im");
    Some((
        !is_named_as_labels,
        images.folder == labels.folder,
        usize::MAX - distinct_names.len(),
        is_named_as_images,
    ))
}

/// Finds all groups of label files whose names match a group of images.
pub(super) fn pairs<'s>(survey: &'s Survey<'_>) -> Vec<Pair<'s>> {
    let groups = groups(survey);
    let image_groups = groups
        .iter()
        .filter(|group| group.file_type == FileType::Image)
        .count();
    let may_be_labels = |group: &&Group<'_>| match group.file_type {
        FileType::Image => {
            let has_label_name =
                group.affix.is_some() || has_label_word(&group.folder.to_string_lossy());
            has_label_name || image_groups <= MAX_UNNAMED_FOLDERS
        }
        FileType::Text | FileType::Xml | FileType::Json => true,
    };
    let labels = Vec::from_iter(groups.iter().filter(may_be_labels));
    if labels.is_empty() {
        return Vec::new();
    }
    let index = ImageIndex::new(&groups);
    // The work grows with the square of the groups, so sample fewer files if there are many.
    let sample_size =
        (MAX_SAMPLED_FILES * MAX_UNNAMED_FOLDERS / labels.len()).clamp(2, MAX_SAMPLED_FILES);
    labels
        .into_iter()
        .flat_map(|labels| pairs_of(&index, labels, sample_size))
        .collect()
}

/// Matches a sample of `labels` to images. Returns one pair per image group and patterns matched.
fn pairs_of<'s>(
    index: &ImageIndex<'_, 's>,
    labels: &Group<'s>,
    sample_size: usize,
) -> Vec<Pair<'s>> {
    // Every `step`-th file is sampled, so each match stands for `step` files.
    let (patterns, step) = (labels.patterns(), labels.files.len().div_ceil(sample_size));
    // Maps `(image group, image pattern, label pattern)` to the label files that matched it.
    let mut votes: BTreeMap<_, Vec<&Path>> = BTreeMap::new();
    for file in labels.files.iter().step_by(step) {
        if let Some(matched) = index.find_image_group(labels, &patterns, file) {
            votes.entry(matched).or_default().push(file);
        }
    }
    let matched: usize = votes.values().map(Vec::len).sum();
    // About half of the files must match. The slack allows for split and class lists next to a few
    // label files.
    if 2 * matched * step + 4 < labels.files.len() {
        return Vec::new();
    }
    let pair = |((group_index, image_pattern, label_pattern), examples): (
        (u32, u8, usize),
        Vec<&'s Path>,
    )| {
        let (images, image_patterns) = &index.groups[group_index as usize];
        Pair {
            images: images.folder,
            labels: labels.folder,
            file_type: labels.file_type,
            patterns: [
                image_patterns[usize::from(image_pattern)].clone(),
                patterns[label_pattern].clone(),
            ],
            count: (examples.len() * step).min(images.files.len()),
            examples,
        }
    };
    votes.into_iter().map(pair).collect()
}
