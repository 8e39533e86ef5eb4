//! Tests of real-world spec files: encodings, pasted characters, alternative spellings and `~` in
//! paths.

use std::path::PathBuf;

use super::*;
use crate::document::{Document, expand_home};

fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    let units = std::iter::once(0xfeff).chain(text.encode_utf16());
    units.flat_map(bytes).collect()
}

/// Line, column, reason and note of the spec's only problem.
fn only_problem(bytes: &[u8]) -> (u32, u32, String, Option<String>) {
    let errors = JobSpec::parse(bytes, "job.toml").unwrap_err();
    let [problem] = errors.diagnostics() else {
        panic!("{errors}");
    };
    let place = problem.place.as_ref().unwrap();
    let (reason, note) = (problem.headline.clone(), problem.hints.first().cloned());
    (place.line.unwrap(), place.column.unwrap(), reason, note)
}

#[test]
fn byte_order_marks_are_accepted() {
    let with_bom = [b"\xef\xbb\xbf", VALID.as_bytes()].concat();
    for bytes in [
        with_bom,
        utf16(VALID, u16::to_le_bytes),
        utf16(VALID, u16::to_be_bytes),
    ] {
        assert_eq!(JobSpec::parse(&bytes, "job.toml").unwrap(), valid());
    }
}

#[test]
fn other_encodings_are_rejected_with_location_and_hint() {
    let hint = || Some("save it as UTF-8".to_owned());
    let latin = VALID.replace("[model]", "# Gr\u{f6}\u{df}e\n[model]");
    let latin: Vec<u8> = latin.chars().map(|character| character as u8).collect();
    let reason = "the file is neither UTF-8 nor UTF-16 with a byte-order mark";
    assert_eq!(only_problem(&latin), (3, 5, reason.to_owned(), hint()));

    let without_bom = &utf16(VALID, u16::to_le_bytes)[2..];
    assert_eq!(only_problem(without_bom), (1, 1, reason.to_owned(), hint()));
    let utf32 = [0xff, 0xfe, 0, 0, b'n', 0, 0, 0];
    assert_eq!(only_problem(&utf32), (1, 1, reason.to_owned(), hint()));

    let mut truncated = utf16("a = 1\nb = 2", u16::to_le_bytes);
    truncated.pop();
    assert_eq!(only_problem(&truncated), (2, 5, reason.to_owned(), hint()));
}

#[test]
fn curly_quotes_and_non_breaking_spaces_get_a_hint() {
    for (line, description) in [
        ("epochs\u{a0}= 5", "U+00A0, which looks like a plain space"),
        (
            "epochs = \u{201c}5\u{201d}",
            "U+201C, which looks like a plain quote",
        ),
    ] {
        let error = parse(&replaced("epochs = 5", line))
            .unwrap_err()
            .to_string();
        let note = format!(
            "this line contains the Unicode character {description}; retype that character"
        );
        assert!(error.contains(&note), "{error}");
    }
}

#[test]
fn enum_values_ignore_case_and_separators() {
    let parsed = |text: &str| parse(text).unwrap();
    for (canonical, others) in [
        ("\"small_cnn\"", ["\"Small-CNN\"", "\"smallcnn\""]),
        ("\"idx\"", ["\"IDX\"", "\"Idx\""]),
        ("\"sgd\"", ["\"SGD\"", "\"s_g_d\""]),
    ] {
        for other in others {
            assert_eq!(parsed(&VALID.replace(canonical, other)), valid(), "{other}");
        }
    }
    let error = parse(&VALID.replace("\"idx\"", "\"I-D\"")).unwrap_err();
    assert!(
        error.to_string().contains("unknown name \"I-D\""),
        "{error}"
    );
}

#[test]
fn tilde_is_the_home_folder_in_every_path() {
    let home = Path::new("/h/ada");
    let mut spec = valid();
    spec.model.init = Some(WeightsSource::File(PathBuf::new()));
    spec.logging.tensorboard = Some(PathBuf::new());
    for (number, path) in spec.paths_mut().into_iter().enumerate() {
        *path = format!("~/{number}").into();
    }
    expand_home(&mut spec, Some(home), "job.toml").unwrap();
    for (number, path) in spec.paths_mut().into_iter().enumerate() {
        assert_eq!(*path, home.join(number.to_string()));
    }
    let with_folder = |folder: &str| {
        let mut spec = valid();
        spec.checkpoints.folder = folder.into();
        let expanded = expand_home(&mut spec, Some(home), "job.toml");
        expanded.map(|()| spec.checkpoints.folder)
    };
    for (input, expected) in [("~", "/h/ada"), ("a/~/b", "a/~/b"), ("./~x", "./~x")] {
        assert_eq!(with_folder(input), Ok(expected.into()));
    }
    let error = with_folder("~bob/x").unwrap_err().to_string();
    assert_eq!(
        error,
        "job.toml: cannot expand the home folder in \"~bob/x\"; write the full path, or \
         \"./~bob\" if a folder really has this name"
    );
}
