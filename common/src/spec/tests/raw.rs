//! Tests of specs with `data.format = "raw"`.

use std::path::{Path, PathBuf};

use super::python;
use crate::redaction::masked_spec;
use crate::spec::{JobSpec, SpecErrors};

const SOURCE: &str = "[[data.sources]]\nname = 'web'\ntrain = 'a.tar'\nweight = 3\n";

fn parse(data: &str) -> Result<JobSpec, SpecErrors> {
    let keys = "python.decode = true\ntraining.drop_last = true";
    python::parse(&format!("{keys}\n[data]\nformat = 'raw'\n{data}"))
}

#[test]
fn lists_of_paths_are_resolved_and_survive_json() {
    let mut spec = parse(&format!("test = 'b/*.tar::c.parquet'\n{SOURCE}")).unwrap();
    spec.resolve_paths(Path::new("/base"));
    let expected = ["/base/a.tar", "/base/b/*.tar", "/base/c.parquet"];
    assert_eq!(spec.data_locations(), expected.map(PathBuf::from));
    assert_eq!(spec.streaming(), None);
    assert_eq!(JobSpec::from_json(&spec.to_json().unwrap()).unwrap(), spec);
}

#[test]
fn urls_are_streamed_and_each_is_redacted() {
    let spec = parse("train = 'http://[::1]/a.tar::https://me:secret@host/b.tar'").unwrap();
    assert!(spec.streaming().is_some());
    assert_eq!(spec.data_locations().len(), 2);
    let masked = masked_spec(&spec.to_json().unwrap());
    assert!(masked.contains("a.tar::https://host/b.tar"), "{masked}");
}

#[test]
fn mistakes_are_named() {
    let cases = [
        (String::new(), "data.train: this key is missing"),
        (
            format!("train = 'a'\n{SOURCE}"),
            "conflicts with data.sources",
        ),
        (SOURCE.repeat(2), "two sources are named"),
        (SOURCE.replace('3', "0"), "weight"),
        (SOURCE.replace("weight = 3", ""), "this key is missing"),
        ("train = 'a.tar::'".into(), "an empty path"),
        (
            "train = 's3://a/b'\ntest = 'c'".into(),
            "URLs and local paths",
        ),
        ("train = 'a-*.tar.gz'".into(), "gunzip"),
        ("train = 'a'\nmean = [0.5]".into(), "has no effect"),
        ("train = 'a'\nimage_size = 8".into(), "applies to format"),
    ];
    for (data, expected) in cases {
        let error = parse(&data).unwrap_err().to_string();
        assert!(error.contains(expected), "{data}: {error}");
    }
    let without_decode = python::parse("data = { format = 'raw', train = 'a' }");
    assert!(
        without_decode
            .unwrap_err()
            .keys()
            .contains(&"data.format".into())
    );
}
