//! Tests that the messages for common mistakes lead to the fix.

use super::*;

fn error(path: &Path, choices: &LayoutChoices) -> String {
    let task = Task::classifier([3, 8, 8], 0);
    let found = recognise(&Files::default(), path, &task, choices);
    found.unwrap_err().to_string()
}

#[test]
fn wrong_path_is_explained_without_blaming_its_neighbours() {
    let folder = TempDir::new().unwrap();
    write_two_classes(&folder.path().join("flowers"));
    for name in ["a.ipynb", "a.yaml", "a.pdf"] {
        write(folder.path(), name, b"name: a");
    }
    for (name, expected) in [
        ("a.ipynb", "nbconvert"),
        ("a.yaml", "not a YOLO dataset file"),
        ("a.pdf", "not a dataset"),
        ("flowerss", "did you mean \"flowers\""),
    ] {
        let error = error(&folder.path().join(name), &LayoutChoices::default());
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn table_of_urls_asks_for_a_download() {
    let folder = TempDir::new().unwrap();
    write(
        folder.path(),
        "labels.csv",
        b"url,label\nhttps://example.com/1.jpg,cat\n",
    );
    let error = error(folder.path(), &LayoutChoices::default());
    assert!(error.contains("download the images"), "{error}");
}

#[test]
fn table_without_its_images_names_one() {
    let folder = TempDir::new().unwrap();
    write(
        folder.path(),
        "a/b/c/train.csv",
        b"image,label\n1.jpg,cat\n",
    );
    let table = folder.path().join("a/b/c/train.csv");
    let error = error(&table, &LayoutChoices::default());
    assert!(error.contains("names images such as \"1.jpg\""), "{error}");
}

#[test]
fn labels_that_are_not_in_the_dataset_are_named() {
    let folder = TempDir::new().unwrap();
    write_two_classes(&folder.path().join("flowers"));
    write(folder.path(), "a.csv", b"image,label\n1.jpg,cat\n");
    for (name, expected) in [("a.csv", "is outside"), ("b.csv", "does not exist")] {
        let choices = LayoutChoices {
            labels: Some(folder.path().join(name)),
            ..LayoutChoices::default()
        };
        let error = error(&folder.path().join("flowers"), &choices);
        assert!(error.contains(expected), "{error}");
    }
}
