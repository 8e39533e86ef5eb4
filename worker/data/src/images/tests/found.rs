//! What other programs of Convoy ask of folders and files.

use super::*;

#[test]
fn class_without_images_has_its_number_as_name() {
    let folder = TempDir::new().unwrap();
    two_classes(folder.path());
    let spec = spec(folder.path().to_path_buf(), None);
    let names = |classes| open(&spec, classes).unwrap().train.class_names().to_vec();
    assert_eq!(names(None), ["blue", "red"]);
    assert_eq!(names(Some(4)), ["blue", "red", "2", "3"]);
}

#[test]
fn shares_for_test_and_validation_have_no_image_in_common() {
    let folder = TempDir::new().unwrap();
    two_classes(folder.path());
    let mut spec = spec(folder.path().to_path_buf(), None);
    let images = super::images(&mut spec);
    (images.test_share, images.validation_share) = (Some(0.3), Some(0.3));
    let splits = open(&spec, None).unwrap();
    let validation = splits.validation.unwrap();
    let lengths = [splits.train.len(), splits.test.len(), validation.len()];
    assert_eq!(lengths.iter().sum::<usize>(), 20, "{lengths:?}");
    super::images(&mut spec).validation_share = None;
    let without = open(&spec, None).unwrap();
    assert_eq!(without.test.index_hash(), splits.test.index_hash());
    assert_eq!(without.train.len(), lengths[0] + lengths[2]);
}

#[test]
fn splits_are_found_by_what_people_call_them() {
    let folder = TempDir::new().unwrap();
    let root = folder.path();
    let found = |train: &str, test: Option<&str>, validation: Option<&str>| {
        let own = recognised(root);
        let expected = (
            train.into(),
            test.map(PathBuf::from),
            validation.map(PathBuf::from),
        );
        assert_eq!((own.train, own.test, own.validation), expected);
    };
    let add = |name: &str| two_classes(&root.join(name));
    add("Train");
    found("Train", None, None);
    add(".git");
    add("valid");
    found("Train", Some("valid"), None);
    add("test");
    found("Train", Some("test"), Some("valid"));
}

#[test]
fn class_may_be_called_as_a_split_is() {
    let folder = TempDir::new().unwrap();
    for class in ["bus", "car", "train", "test_tube", "van"] {
        write(folder.path(), &format!("{class}/1.png"), b"");
    }
    assert_eq!(recognised(folder.path()).train, Path::new("."));
}

#[test]
fn file_that_cannot_be_read_ends_training_also_where_broken_ones_are_skipped() {
    let folder = TempDir::new().unwrap();
    two_classes(folder.path());
    let mut spec = spec(
        folder.path().to_path_buf(),
        Some(folder.path().to_path_buf()),
    );
    images(&mut spec).on_broken = OnBroken::Skip;
    let train = open(&spec, None).unwrap().train;
    write(folder.path(), "blue/0.png", b"no image");
    assert_eq!(train.get(0, None).unwrap().label, None);
    fs::remove_file(folder.path().join("blue/0.png")).unwrap();
    let error = train.get(0, None).err().unwrap().to_string();
    assert!(
        error.contains("cannot read") && error.contains("0.png"),
        "{error}"
    );
}

#[test]
fn trained_model_sees_files_as_it_saw_test_images() {
    let folder = TempDir::new().unwrap();
    two_classes(folder.path());
    let spec = spec(folder.path().to_path_buf(), None);
    let shape = open(&spec, None).unwrap().test.shape();
    let reader = ImageReader::new(&image_input(&spec, shape).unwrap()).unwrap();
    let values = reader.read(&folder.path().join("blue/0.png")).unwrap();
    assert_eq!(values.len(), shape.values());
    // The last plane, less ImageNet's mean, by its deviation.
    let expected = (220.0 / 255.0 - 0.406) / 0.225;
    assert!((values[values.len() - 1] - expected).abs() < 1e-5);
    let reason = reader.read(&folder.path().join("none.png")).unwrap_err();
    assert!(reason.contains("No such file"), "{reason}");
}

#[test]
fn fixed_image_has_the_same_pixels_on_every_machine() {
    let digest = crate::images::probe::hash_of_intact_files()
        .finalize()
        .to_hex();
    // Changes only with decoder or resampler: then jobs give other weights than before.
    assert_eq!(&digest[..32], "5cd3bab0d5ecacfbc952b179145ee0f0");
}
