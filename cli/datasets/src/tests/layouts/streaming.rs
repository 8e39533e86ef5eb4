//! Compares datasets that are streamed from a bucket with their local files. The cases of other
//! modules call [`TestDataset::streaming_mismatch`].

use std::error::Error;

use convoy_common::spec::{DataLayout, StreamSpec};
use convoy_data::images::folders::{all_files, has_extension};
use convoy_data::stream::IndexOptions;
use convoy_inputs::Store;
use convoy_stores::Environment;
use convoy_stores::mock::MockBucket;

use super::hugging_face::mask;
use super::*;

/// Returns a source that streams `addresses`, and the folder of its store.
fn stream_from(
    bucket: &MockBucket,
    addresses: &[PathBuf],
) -> Result<(Files, TempDir), Box<dyn Error>> {
    // A store syncs its whole file system, which is slow on a busy disk.
    let folder = TempDir::new_in("/dev/shm").or_else(|_| TempDir::new())?;
    let files = Files::default().streaming(
        addresses,
        StreamSpec::default(),
        &IndexOptions::default(),
        &Environment::from_variables(bucket.variables()),
        &Store::new(folder.path().into(), None),
    )?;
    Ok((files, folder))
}

impl TestDataset<'_> {
    /// Uploads the files, and describes the first difference from `local`, if any.
    pub(super) fn streaming_mismatch(
        &self,
        local: &ReadResult,
        target: Target,
        choices: &LayoutChoices,
    ) -> Option<String> {
        let mut names = all_files(&Files::default(), self.root).unwrap();
        names.retain(|name| !name.to_string_lossy().ends_with(".parquet.tar"));
        let bucket = MockBucket::start();
        for name in &names {
            if let Ok(bytes) = fs::read(self.root.join(name)) {
                bucket.put(&format!("fruit/{}", name.display()), bytes);
            }
        }
        let error = self
            .compare(&bucket, local, target, choices)
            .err()?
            .to_string();
        let has_archives = local.images.layout != Some(DataLayout::Webdataset)
            && names
                .iter()
                .any(|name| has_extension(name, &["zip", "tar"]));
        (!(has_archives && error.contains("data.stream = false")))
            .then(|| format!("streamed: {error}"))
    }

    fn compare(
        &self,
        bucket: &MockBucket,
        local: &ReadResult,
        target: Target,
        choices: &LayoutChoices,
    ) -> Result<(), Box<dyn Error>> {
        let address = [PathBuf::from("s3://lab/fruit")];
        let (files, _store) = stream_from(bucket, &address)?;
        let task = self.task(target);
        let mut images = crate::recognise(&files, &address[0], &task, choices)?.images;
        (images.image_size, images.test_share) = (Some(8), images.test.is_none().then_some(0.4));
        let task = Some(&task).filter(|task| !task.is_classifier);
        let (splits, _) = crate::inspect(&files, &images.into(), None, task, true)?;
        for ((name, local), (_, streamed)) in local.splits.named().zip(splits.named()) {
            streamed.as_streamed().ok_or("it has no blocks")?;
            if (local.len(), local.class_names()) != (streamed.len(), streamed.class_names()) {
                return Err(format!("the {name} split has another size or other classes").into());
            }
            for index in 0..local.len() {
                // As text, because missing values may be NaN.
                let [a, b] = [local.get(index, None)?, streamed.get(index, None)?].map(|sample| {
                    (
                        sample.pixels.to_bytes().to_vec(),
                        sample.label,
                        format!("{:?}", sample.fields),
                    )
                });
                if a != b {
                    return Err(format!("{name} sample {index} differs").into());
                }
            }
        }
        Ok(())
    }

    #[track_caller]
    fn assert_streams_alike(&self, target: Target) {
        let choices = LayoutChoices::default();
        let local = self.read(self.root, target, &choices).unwrap();
        assert_eq!(self.streaming_mismatch(&local, target, &choices), None);
    }
}

#[test]
fn null_masks_do_not_shift_the_rows_of_a_streamed_row_group() {
    with_dataset(|dataset| {
        let rows = dataset.examples.iter().map(|example| {
            json!({"image": mask(example), "mask": (!["im013", "im031"].contains(&&*example.id)).then(|| mask(example))})
        });
        let file = parquet_writer::parquet_file(&Vec::from_iter(rows), &json!({}));
        dataset.write("train.parquet", file.unwrap());
        dataset.assert_streams_alike(Target::Mask);
    });
}

#[test]
fn packed_shards_stream_alike_with_and_without_their_indexes() {
    with_dataset(|loose| {
        loose.write_masks("{s}/{c}/{i}.png");
        let root = &loose.root.with_file_name("packed");
        let options = crate::PackOptions {
            shard_bytes: 1_000,
            longest_side: None,
        };
        crate::pack(
            &crate::tests::recognised_spec(loose.root),
            root,
            options,
            &|| {},
        )
        .unwrap();
        let packed = TestDataset {
            root,
            ..loose.clone()
        };
        for path in [root.clone(), root.join("train-*")] {
            assert_eq!(
                packed
                    .read(&path, Target::Class, &LayoutChoices::default())
                    .unwrap()
                    .notes,
                ""
            );
        }
        // Indexed, then counted, then scanned.
        for deleted in ["none", "index", "json"] {
            let names = all_files(&Files::default(), root).unwrap();
            for name in names.iter().filter(|name| has_extension(name, &[deleted])) {
                fs::remove_file(root.join(name)).unwrap();
            }
            packed.assert_streams_alike(Target::Class);
        }
    });
}

/// The notes on local and on streamed shards whose index and info files all have this content.
fn notes_with_index_files(content: &str) -> (String, String) {
    with_dataset(|loose| {
        loose.write_masks("{s}/{c}/{i}.png");
        let root = &loose.root.with_file_name("packed");
        let options = crate::PackOptions {
            shard_bytes: 1 << 20,
            longest_side: None,
        };
        let spec = crate::tests::recognised_spec(loose.root);
        crate::pack(&spec, root, options, &|| {}).unwrap();
        let bucket = MockBucket::start();
        for name in all_files(&Files::default(), root).unwrap() {
            if has_extension(&name, &["index", "json"]) {
                fs::write(root.join(&name), content).unwrap();
            }
            let bytes = fs::read(root.join(&name)).unwrap();
            bucket.put(&format!("fruit/{}", name.display()), bytes);
        }
        let local = loose.read(root, Target::Class, &LayoutChoices::default());

        let addresses =
            ["train", "test"].map(|split| PathBuf::from(format!("s3://lab/fruit/{split}-*.tar")));
        let (files, _store) = stream_from(&bucket, &addresses).unwrap();
        let [train, test] = addresses;
        let images = ImagesSpec {
            stream: true,
            ..ImagesSpec::new(train, Some(test))
        };
        let (_, notes) = crate::inspect(&files, &images.into(), None, None, true).unwrap();
        (local.unwrap().notes, crate::tests::text(&notes))
    })
}

#[test]
fn unusable_index_and_info_files_are_named() {
    let (local, notes) = notes_with_index_files("{");
    assert!(local.contains("_info.json\" is ignored"), "{local}");
    assert!(notes.contains("2 index files ignored (damaged"), "{notes}");
    assert!(notes.contains("\"_info.json\""), "{notes}");
}

#[test]
fn html_page_in_place_of_a_streamed_index_counts_as_a_missing_file() {
    let (_, notes) = notes_with_index_files("\n<!DOCTYPE html>\n<title>Not found</title>");
    assert!(!notes.contains("ignored"), "{notes}");
}

#[test]
fn all_shards_are_scanned_if_labels_are_left_out_or_converted() {
    let needs_all_labels = |labels: serde_json::Value| {
        let data = json!({"format": "images", "train": "a", "test": "b", "labels": labels});
        let spec = json!({
            "name": "fruit",
            "data": data,
            "checkpoints": {"folder": "checkpoints"},
            "training": {"epochs": 1, "global_batch": 8},
        });
        IndexOptions::from_spec(&serde_json::from_value(spec).unwrap()).needs_all_labels
    };
    assert!(!needs_all_labels(json!({})));
    assert!(!needs_all_labels(json!({"missing_values": []})));
    assert!(needs_all_labels(json!({"missing_values": ["2"]})));
    assert!(needs_all_labels(json!({"numeric_labels": true})));
}
