//! `convoy new train.py --data PATH` for a script that decodes its samples itself: finds the splits
//! among the tar shards or Parquet files at that path.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use convoy_cli::failure::UsageError;
use convoy_cli::spec_file::with_files;
use convoy_common::diagnostic::Diagnostic;
use convoy_data::Files;
use convoy_data::images::names::SplitRole;
use convoy_data::images::sources::wildcard_match;

use super::chosen_keys::{DECODE, ON_BROKEN, TEST, TRAIN, VALIDATION};
use super::quote_path;
use crate::arguments::NewArguments;

/// Whether `--data` is for the script's `decode`. The script has not run yet, so this reads its
/// source. The name is common, so the function counts only if its first argument is `sample`.
pub(super) fn is_decoded_by_script(arguments: &NewArguments) -> bool {
    let mut settings = arguments.settings.iter();
    if let Some(setting) = settings.rfind(|setting| setting.key() == DECODE) {
        return setting.value() == "true";
    }
    first_argument_of_decode(&arguments.folder).is_some_and(|name| name == "sample")
}

/// Explains why the built-in readers get `--data`, although the script has a `decode`.
pub(super) fn unused_decode_note(arguments: &NewArguments) -> Option<Diagnostic> {
    let mut settings = arguments.settings.iter();
    if settings.any(|setting| setting.key() == DECODE) {
        return None;
    }
    first_argument_of_decode(&arguments.folder)?;
    let headline = "the script's decode() does not get the data, since its argument is not named \
                    `sample`";
    let hint = "to give it the raw samples, rename the argument, or pass --set python.decode=true";
    Some(Diagnostic::note(headline).hint(hint))
}

/// `None` unless the script has a function `decode` at its top level.
fn first_argument_of_decode(script: &Path) -> Option<String> {
    let source = std::fs::read(script).ok()?;
    let source = format!("\n{}", String::from_utf8_lossy(&source));
    let (_, arguments) = source.rsplit_once("\ndef decode(")?;
    let is_in_name = |character: &char| character.is_alphanumeric() || *character == '_';
    Some(String::from_iter(
        arguments.trim_start().chars().take_while(is_in_name),
    ))
}

/// The keys of the spec for the shards at `data`, with their TOML values. `data_in_spec` is the
/// same path as the spec must write it.
pub(super) fn keys(
    data: &Path,
    data_in_spec: &Path,
    arguments: &NewArguments,
) -> anyhow::Result<BTreeMap<String, String>> {
    check_flags(arguments)?;
    let names = with_files(&Files::default(), |disk| disk.shards_in_folder(data))?;
    let mut keys = BTreeMap::from([(DECODE.to_owned(), "true".to_owned())]);
    for (key, patterns) in find_splits(&names) {
        let paths = Vec::from_iter(patterns.iter().map(|pattern| match pattern.is_empty() {
            true => data_in_spec.as_os_str().to_owned(),
            false => data_in_spec.join(pattern).into_os_string(),
        }));
        let value = PathBuf::from(paths.join(OsStr::new("::")));
        keys.insert(key.to_owned(), quote_path(&value)?);
    }
    if arguments.skip_broken {
        keys.insert(ON_BROKEN.to_owned(), "\"skip\"".to_owned());
    }
    Ok(keys)
}

fn check_flags(arguments: &NewArguments) -> Result<(), UsageError> {
    if arguments.no_stream {
        let error = UsageError::new("the data of a script with decode() is streamed from a URL");
        return Err(error.hint("remove --no-stream, or download the files and pass their folder"));
    }
    if arguments.task.is_some() || arguments.ignore_index.is_some() || arguments.reading.is_set() {
        let error = UsageError::new("the data layout flags don't apply to a script with decode()");
        return Err(error.hint("remove them, or pass --set python.decode=false"));
    }
    Ok(())
}

/// The key of each split, with patterns for its files. An empty pattern means all of the data.
/// `names` are relative to the data's folder.
fn find_splits(names: &[String]) -> Vec<(&'static str, Vec<String>)> {
    let role = |name: &String| SplitRole::from_path(Path::new(name));
    let with_role = |wanted| Vec::from_iter(names.iter().filter(|name| role(name) == wanted));
    // Files without a split in their name are for training only if no others are.
    let mut train = [Some(SplitRole::Train), Some(SplitRole::TrainVal), None]
        .into_iter()
        .map(with_role);
    let train = train.find(|files| !files.is_empty());
    // A folder stands only for the files directly in it.
    let has_subfolders = names.iter().any(|name| name.contains('/'));
    let Some(train) = train.filter(|train| train.len() < names.len() || has_subfolders) else {
        return vec![(TRAIN, vec![String::new()])];
    };
    // A single held-out split is the test split, whatever its name.
    let held_out = [SplitRole::Test, SplitRole::Validation].map(|role| with_role(Some(role)));
    let held_out = held_out.into_iter().filter(|files| !files.is_empty());
    let splits = [TRAIN, TEST, VALIDATION]
        .into_iter()
        .zip([train].into_iter().chain(held_out));
    Vec::from_iter(splits.map(|(key, files)| (key, patterns_for(&files, names))))
}

/// Patterns that match `files`, and no other of `all`.
fn patterns_for(files: &[&String], all: &[String]) -> Vec<String> {
    let mut by_folder = BTreeMap::<&str, Vec<&str>>::new();
    for file in files {
        by_folder.entry(folder_of(file)).or_default().push(file);
    }
    let mut patterns = Vec::new();
    for (folder, files) in by_folder {
        let pattern = common_pattern(&files);
        let in_folder = all.iter().filter(|name| folder_of(name) == folder);
        let matches = in_folder.filter(|name| wildcard_match(&pattern, name).is_some());
        match matches.count() == files.len() {
            true => patterns.push(pattern),
            false => patterns.extend(files.into_iter().map(str::to_owned)),
        }
    }
    patterns
}

fn folder_of(name: &str) -> &str {
    name.rsplit_once('/').map_or("", |(folder, _)| folder)
}

/// What all `names` begin and end with, apart from their numbers, with a `*` in between.
fn common_pattern(names: &[&str]) -> String {
    let mut start = names[0];
    while !names.iter().all(|name| name.starts_with(start)) {
        start = &start[..start.floor_char_boundary(start.len() - 1)];
    }
    let start = start.trim_end_matches(".tar").trim_end_matches(".parquet");
    let start = start.trim_end_matches(|character: char| character.is_ascii_digit());
    let mut end = &names[0][start.len()..];
    while !names.iter().all(|name| name[start.len()..].ends_with(end)) {
        end = &end[end.ceil_char_boundary(1)..];
    }
    let end = end.trim_start_matches(|character: char| character.is_ascii_digit());
    format!("{start}*{end}")
}
