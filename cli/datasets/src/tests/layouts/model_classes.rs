//! Tests that recognised data are read with the classes of a trained model, as for evaluation.

use convoy_data::{SelectedSplit, labelled_images};

use super::*;
use crate::RecognisedDataset;

impl TestDataset<'_> {
    fn recognise_table(&self) -> RecognisedDataset {
        self.write_images("{i}.png");
        self.write_table("labels.csv", "file_name,label", "{i}.png,{c}");
        let choices = LayoutChoices {
            is_exact: true,
            ..LayoutChoices::default()
        };
        let task = self.task(Target::Class);
        crate::recognise(&Files::default(), self.root, &task, &choices).unwrap()
    }

    fn labels_for_model(&self, images: &ImagesSpec) -> Result<Vec<usize>, String> {
        let selected = SelectedSplit::whole(images.clone());
        let samples = labelled_images(&selected.spec, selected.split, &self.class_names);
        let samples = samples.map_err(|error| error.to_string())?;
        Ok(samples.iter().map(|(_, label)| *label as usize).collect())
    }

    #[track_caller]
    fn assert_model_gets_its_classes(&self, images: &ImagesSpec) {
        let expected = self.examples.iter().map(Example::class).collect();
        assert_eq!(self.labels_for_model(images), Ok(expected));
    }
}

#[test]
fn numeric_labels_match_classes_that_are_named_as_floats() {
    for names in [&["0.00", "1.00", "10.00", "2.00"][..], &["-1.0", "1.0"]] {
        let folder = TempDir::new().unwrap();
        let dataset = TestDataset::new(folder.path(), 7, names);
        let mut recognised = dataset.recognise_table();
        assert!(recognised.images.labels.numeric_labels);
        dataset.assert_model_gets_its_classes(&recognised.images);

        recognised.keep_classes(&dataset.class_names);
        assert!(!recognised.images.labels.numeric_labels);
        assert!(recognised.notes.is_empty(), "{:?}", recognised.notes);
        dataset.assert_model_gets_its_classes(&recognised.images);
    }
}

#[test]
fn numeric_label_that_is_none_of_the_floats_is_not_taken_as_an_index() {
    let folder = TempDir::new().unwrap();
    let mut dataset = TestDataset::new(folder.path(), 7, &["0.00", "1.00", "2.00"]);
    let recognised = dataset.recognise_table();
    dataset.class_names[2] = "7.00".to_owned();
    let error = dataset.labels_for_model(&recognised.images).unwrap_err();
    assert!(error.contains("7.00"), "{error}");
}

#[test]
fn marker_that_is_a_class_of_the_model_is_kept() {
    let folder = TempDir::new().unwrap();
    let dataset = TestDataset::new(folder.path(), 7, &["NULL", "apple", "lime", "nan"]);
    let mut recognised = dataset.recognise_table();

    let mut partly_kept = recognised.clone();
    partly_kept.keep_classes(&dataset.class_names[..3]);
    let note =
        r#"labels treated as missing values, not as classes: "nan" (data.labels.missing_values)"#;
    assert_eq!(partly_kept.notes, [note]);

    recognised.keep_classes(&dataset.class_names);
    assert!(recognised.notes.is_empty(), "{:?}", recognised.notes);
    dataset.assert_model_gets_its_classes(&recognised.images);
}
