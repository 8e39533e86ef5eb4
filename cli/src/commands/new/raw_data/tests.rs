use super::*;

fn splits(names: &str) -> String {
    let names = Vec::from_iter(names.split(' ').map(str::to_owned));
    let splits = find_splits(&names).into_iter();
    let lines = splits.map(|(key, patterns)| format!("{key}={}", patterns.join("::")));
    Vec::from_iter(lines).join(" ")
}

#[test]
fn shards_without_a_held_out_split_are_all_for_training() {
    for names in ["00000.tar 00001.tar", "train-0.tar train-1.tar", "test.tar"] {
        assert_eq!(splits(names), "data.train=");
    }
    assert_eq!(splits("a/0.tar b/0.tar"), "data.train=a/*.tar::b/*.tar");
}

#[test]
fn splits_are_found_by_the_names_of_files_and_folders() {
    assert_eq!(
        splits("cc3m-train-0000.tar cc3m-train-0001.tar cc3m-validation-0000.tar"),
        "data.train=cc3m-train-*.tar data.test=cc3m-validation-*.tar"
    );
    assert_eq!(
        splits("test/0.parquet train/a/0.parquet train/b/0.parquet val/0.parquet"),
        "data.train=train/a/*.parquet::train/b/*.parquet data.test=test/*.parquet \
         data.validation=val/*.parquet"
    );
    assert_eq!(
        splits("0-test.tar 0-train.tar 1-train.tar"),
        "data.train=*-train.tar data.test=0-test*.tar"
    );
}

#[test]
fn files_are_listed_if_their_pattern_would_match_another_split() {
    assert_eq!(
        splits("0.tar 1.tar test.tar"),
        "data.train=0.tar::1.tar data.test=test*.tar"
    );
}

#[test]
fn only_a_function_at_the_top_level_counts_as_decode() {
    let folder = tempfile::tempdir().unwrap();
    let argument = |source: &str| {
        let script = folder.path().join("train.py");
        std::fs::write(&script, source).unwrap();
        first_argument_of_decode(&script)
    };
    assert_eq!(
        argument("def decode(\n    sample: dict,").unwrap(),
        "sample"
    );
    assert_eq!(
        argument("import os\ndef decode(logits):").unwrap(),
        "logits"
    );
    assert_eq!(argument("class A:\n    def decode(sample):"), None);
}
