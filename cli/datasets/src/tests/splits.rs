//! Tests that the splits of class folders are recognised by their names.

use super::*;

#[test]
fn splits_are_recognised_by_common_folder_names() {
    let folder = TempDir::new().unwrap();
    let root = folder.path();
    let assert_splits = |train: &str, test: Option<&str>, validation: Option<&str>| {
        let actual = recognised_spec(root);
        let expected = (
            train.into(),
            test.map(PathBuf::from),
            validation.map(PathBuf::from),
        );
        assert_eq!((actual.train, actual.test, actual.validation), expected);
    };
    let add = |name: &str| write_two_classes(&root.join(name));
    add("Train");
    assert_splits("Train", None, None);
    add(".git");
    add("valid");
    assert_splits("Train", Some("valid"), None);
    add("test");
    assert_splits("Train", Some("test"), Some("valid"));
}

#[test]
fn class_may_have_the_name_of_a_split() {
    let folder = TempDir::new().unwrap();
    for class in ["bus", "car", "train", "test_tube", "van"] {
        write(folder.path(), &format!("{class}/1.png"), b"");
    }
    assert_eq!(recognised_spec(folder.path()).train, Path::new("."));
}
