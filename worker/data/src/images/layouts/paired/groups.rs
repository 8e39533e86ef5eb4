//! The files of a survey in groups of one folder, type and form of name, and which group of images
//! the files of another are named after.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::Path;

use super::{is_of_images, label_stem};
use crate::images::folders::{has_extension, is_image};
use crate::images::lookup::{file_name, folded, parent, stem};
use crate::images::recognition::Survey;
use crate::images::recognition::names::{Role, has_label_word, own_names};
use crate::images::sources::wildcard;
use crate::images::stray_masks::format_rank;

/// Of a group, by which its images are looked for.
const FILES_TRIED: usize = 256;
/// Groups with an image of one name that are compared: class folders may all count from 0.
const GROUPS_TRIED: usize = 1_024;
/// Among more folders of images, only those that are named so are taken for masks.
const MAX_UNNAMED_FOLDERS: usize = 16;
const SEPARATORS: [char; 4] = ['_', '-', '.', ' '];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FileType {
    Image,
    Text,
    Xml,
    Json,
}

struct Group<'s> {
    folder: &'s Path,
    file_type: FileType,
    /// The form of their names, if that marks them as labels: `*_mask`.
    affix: Option<String>,
    files: Vec<&'s Path>,
}

/// Label files of one folder that are named after the images of one folder.
pub(super) struct Pair<'s> {
    pub(super) images: &'s Path,
    pub(super) labels: &'s Path,
    pub(super) file_type: FileType,
    /// The patterns of the names of images and labels.
    pub(super) names: [String; 2],
    pub(super) count: usize,
    /// Some of the label files, spread over all.
    pub(super) examples: Vec<&'s Path>,
}

fn groups<'s>(survey: &'s Survey<'_>) -> Vec<Group<'s>> {
    let mut groups: BTreeMap<_, Vec<&Path>> = BTreeMap::new();
    let twins = survey
        .images
        .chunk_by(|a, b| stem(a) == stem(b) && parent(a) == parent(b));
    // `a.png` beside `a.jpg` may be its mask.
    let twins = twins.filter(|files| files.len() > 1);
    let twins: HashSet<_> = twins
        .filter_map(|files| files.iter().max_by_key(|file| format_rank(file)))
        .collect();
    for file in survey.images.iter().chain(&survey.others) {
        let file_type = match file {
            _ if is_image(file) => FileType::Image,
            _ if has_extension(file, &["txt"]) => FileType::Text,
            _ if has_extension(file, &["xml"]) => FileType::Xml,
            _ if has_extension(file, &["json"]) => FileType::Json,
            _ => continue,
        };
        let affix = (file_type == FileType::Image).then(|| label_affix(&stem(file)));
        let by_extension = || Some(format!("*.{}", twins.get(file)?.extension()?.display()));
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

fn label_affix(stem: &str) -> Option<String> {
    let starts = stem.rmatch_indices(SEPARATORS).take(2);
    let suffixes = starts.map(|(start, _)| &stem[start..]);
    let first_word =
        |suffix: &&str| has_label_word(suffix[1..].split(SEPARATORS).next().unwrap_or_default());
    if let Some(suffix) = suffixes.filter(first_word).last() {
        return Some(format!("*{suffix}"));
    }
    let prefix = prefix(stem);
    let is_word = prefix
        .trim_end_matches(SEPARATORS)
        .chars()
        .all(char::is_alphabetic);
    (is_word && has_label_word(prefix)).then(|| format!("{prefix}*"))
}

/// What stands before the first digit.
fn prefix(stem: &str) -> &str {
    let end = stem.find(|symbol: char| symbol.is_ascii_digit());
    &stem[..end.unwrap_or(stem.len())]
}

impl Group<'_> {
    /// The patterns that all its names fit, the plainest first.
    fn patterns(&self) -> Vec<String> {
        // Any part of one name is common to all: `instances_train2017.json` is not of `2017.jpg`.
        if self.files.len() == 1 && self.file_type != FileType::Image {
            return vec!["*".to_owned()];
        }
        if let Some(affix) = self.affix.as_ref().filter(|own| is_image(Path::new(own))) {
            return vec![affix.clone()];
        }
        let first = stem(self.files[0]);
        let suffixes = first.rmatch_indices(SEPARATORS).take(2);
        let suffixes = Vec::from_iter(suffixes.map(|(start, _)| &first[start..]));
        let prefix = prefix(&first);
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
                    .all(|file| wildcard(pattern, &stem(file)).is_some())
        });
        patterns
    }

    fn shared_name(pattern: &str, file: &Path) -> String {
        folded(&label_stem(pattern, file).unwrap_or_default())
    }
}

/// Groups of images by the names that their files may share with labels.
struct Index<'g, 's> {
    groups: Vec<(&'g Group<'s>, Vec<String>)>,
    /// The group, and its pattern.
    by_name: HashMap<String, Vec<(u32, u8)>>,
    /// The groups of each folder.
    by_folder: HashMap<&'s Path, Vec<u32>>,
}

impl<'g, 's> Index<'g, 's> {
    fn new(groups: &'g [Group<'s>]) -> Self {
        let images = groups
            .iter()
            .filter(|group| group.file_type == FileType::Image);
        let groups = Vec::from_iter(images.map(|group| (group, group.patterns())));
        let (mut by_name, mut by_folder) =
            (HashMap::<_, Vec<_>>::new(), HashMap::<_, Vec<_>>::new());
        for (number, (group, patterns)) in (0..).zip(&groups) {
            by_folder.entry(group.folder).or_default().push(number);
            for (variant, pattern) in (0..).zip(patterns) {
                for file in &group.files {
                    by_name
                        .entry(Group::shared_name(pattern, file))
                        .or_default()
                        .push((number, variant));
                }
            }
        }
        Self {
            groups,
            by_name,
            by_folder,
        }
    }

    /// The group with the image of a label file, that group's pattern, and the file's own.
    fn image_of(
        &self,
        labels: &Group<'s>,
        patterns: &[String],
        file: &Path,
    ) -> Option<(u32, u8, usize)> {
        let near = [labels.folder, parent(labels.folder)].map(|folder| self.by_folder.get(folder));
        let names = patterns
            .iter()
            .map(|pattern| Group::shared_name(pattern, file));
        // `a.jpg.json` is of `a.jpg`.
        let of_whole_name =
            is_image(Path::new(&*stem(file))).then(|| (0, folded(&stem(Path::new(&*stem(file))))));
        let found = names
            .enumerate()
            .chain(of_whole_name)
            .flat_map(|(own, name)| {
                let all = self.by_name.get(&name).map_or(&[][..], Vec::as_slice);
                let is_near = |(number, _): &&(u32, u8)| {
                    near.iter().flatten().any(|groups| groups.contains(number))
                };
                let many = all.iter().skip(GROUPS_TRIED).filter(is_near);
                Vec::from_iter(
                    all.iter()
                        .take(GROUPS_TRIED)
                        .chain(many)
                        .map(|(number, variant)| (*number, *variant, own)),
                )
            });
        let scored = found.filter_map(|(number, variant, own)| {
            let closeness = closeness(self.groups[number as usize].0, labels)?;
            Some((closeness, std::cmp::Reverse((own, variant, number))))
        });
        let (_, std::cmp::Reverse((own, variant, number))) = scored.max()?;
        Some((number, variant, own))
    }
}

/// The larger, the likelier that `labels` are of `images`; none if they can't be.
fn closeness(images: &Group<'_>, labels: &Group<'_>) -> Option<(bool, bool, usize, bool)> {
    let roles = Role::from_path(images.folder).zip(Role::from_path(labels.folder));
    if std::ptr::eq(images, labels) || roles.is_some_and(|(one, other)| one != other) {
        return None;
    }
    let own = own_names(images.folder, labels.folder);
    let is_label = images.affix.is_some()
        || own
            .iter()
            .any(|name| has_label_word(name) && !name.to_lowercase().contains("im"));
    let is_named =
        images.folder.ancestors().any(is_of_images) || file_name(images.folder).contains("im");
    Some((
        !is_label,
        images.folder == labels.folder,
        usize::MAX - own.len(),
        is_named,
    ))
}

pub(super) fn pairs<'s>(survey: &'s Survey<'_>) -> Vec<Pair<'s>> {
    let groups = groups(survey);
    let image_groups = groups
        .iter()
        .filter(|group| group.file_type == FileType::Image)
        .count();
    let may_be_labels = |group: &&Group<'_>| match group.file_type {
        FileType::Image => {
            let is_named = group.affix.is_some() || has_label_word(&group.folder.to_string_lossy());
            is_named || image_groups <= MAX_UNNAMED_FOLDERS
        }
        FileType::Text | FileType::Xml | FileType::Json => true,
    };
    let labels = Vec::from_iter(groups.iter().filter(may_be_labels));
    if labels.is_empty() {
        return Vec::new();
    }
    let index = Index::new(&groups);
    // The work grows with the square of the groups.
    let tried = (FILES_TRIED * MAX_UNNAMED_FOLDERS / labels.len()).clamp(2, FILES_TRIED);
    labels
        .into_iter()
        .flat_map(|labels| pairs_of(&index, labels, tried))
        .collect()
}

fn pairs_of<'s>(index: &Index<'_, 's>, labels: &Group<'s>, tried: usize) -> Vec<Pair<'s>> {
    let (patterns, step) = (labels.patterns(), labels.files.len().div_ceil(tried));
    let mut votes: BTreeMap<_, Vec<&Path>> = BTreeMap::new();
    for file in labels.files.iter().step_by(step) {
        if let Some(found) = index.image_of(labels, &patterns, file) {
            votes.entry(found).or_default().push(file);
        }
    }
    let found: usize = votes.values().map(Vec::len).sum();
    // Beside a few label files may lie lists of splits and classes.
    if 2 * found * step + 4 < labels.files.len() {
        return Vec::new();
    }
    let pair = |((number, variant, own), examples): ((u32, u8, usize), Vec<&'s Path>)| {
        let (images, image_patterns) = &index.groups[number as usize];
        Pair {
            images: images.folder,
            labels: labels.folder,
            file_type: labels.file_type,
            names: [
                image_patterns[usize::from(variant)].clone(),
                patterns[own].clone(),
            ],
            count: (examples.len() * step).min(images.files.len()),
            examples,
        }
    };
    votes.into_iter().map(pair).collect()
}
