//! Tests that a job's pinned files, also of recognised and packed datasets, can be read on another
//! machine.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use convoy_common::spec::{DataFiles, ImagesSpec, JobSpec};
use convoy_common::task::Task;
use convoy_data::synthetic::{FileCompression, SyntheticDataset};
use convoy_data::{DataError, DataSource, Delivery, Files, PathPolicy, Splits, open_for};
use convoy_inputs::{FileList, ObjectWriter, PinnedFiles, Progress, Stamps, Store};
use image::{GrayImage, Luma};
use serde_json::json;
use tempfile::TempDir;

const SPEC: &str = include_str!("../../../../deploy/examples/fashion-mnist.toml");

/// A temporary folder that stands in for one machine's data and input store.
struct Machine(TempDir);

impl Machine {
    /// Writes each `(name, text)`. If the text is empty, the file gets a distinct image instead.
    fn new(files: &[(&str, &str)]) -> Self {
        let machine = Self(TempDir::new().unwrap());
        for (value, (name, text)) in (0..).zip(files) {
            machine.write(name, text, value);
        }
        machine
    }

    fn write(&self, name: &str, text: &str, value: u8) {
        let path = self.0.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        let pixel = |x, y| Luma([u8::from(x + y > u32::from(value))]);
        match text {
            "" => GrayImage::from_fn(16, 16, pixel).save(path).unwrap(),
            text => fs::write(path, text).unwrap(),
        }
    }

    fn list(&self, spec: &JobSpec, task: Option<&Task>, delivery: Delivery) -> FileList {
        let (source, stamps) = (
            DataSource::new(spec, self.0.path()).unwrap(),
            Stamps::default(),
        );
        let listed = source.list(task, delivery, &self.store(), &stamps, &Arc::default());
        listed.unwrap().list
    }

    fn store(&self) -> Store {
        Store::new(self.0.path().join(".store"), None)
    }

    fn open(&self, list: FileList, spec: &JobSpec, task: Option<&Task>) -> Splits {
        let pinned = PinnedFiles::new(list, self.store(), self.0.path().into());
        let files = Files::new(Some(pinned), Arc::default());
        files.open(spec.data.as_ref().unwrap(), None, task).unwrap()
    }

    fn open_unpinned(&self, spec: &JobSpec, task: Option<&Task>) -> Splits {
        let mut spec = spec.clone();
        spec.resolve_paths(self.0.path());
        open_for(spec.data.as_ref().unwrap(), None, task).unwrap()
    }
}

fn spec(train: &str) -> JobSpec {
    let mut spec = JobSpec::parse(SPEC, "job.toml").unwrap();
    spec.model.classes = None;
    spec.data.as_mut().unwrap().files = DataFiles::Images(ImagesSpec {
        image_size: Some(8),
        ..ImagesSpec::new(train.into(), Some(train.into()))
    });
    spec
}

fn task(target: serde_json::Value) -> Task {
    Task {
        images: [1, 8, 8],
        classes: 2,
        ..serde_json::from_value(json!({ "targets": [target] })).unwrap()
    }
}

fn dump(splits: &Splits) -> String {
    let samples = (0..splits.train.len()).map(|index| splits.train.get(index, None).unwrap());
    let names = splits.train.class_names();
    format!(
        "{} {names:?} {:?}",
        splits.fingerprint().unwrap(),
        Vec::from_iter(samples)
    )
}

/// Uploads the data, deletes them, and reads them from the store of another machine.
#[track_caller]
fn assert_upload_round_trip(sender: Machine, spec: &JobSpec, task: Option<&Task>, file_count: u64) {
    let expected = dump(&sender.open_unpinned(spec, task));
    let upload = PinnedFiles::at_origin(sender.list(spec, task, Delivery::Upload), sender.store());
    let (receiver, list, progress) = (Machine::new(&[]), upload.list(), Progress::default());
    assert_eq!(list.totals().0, file_count, "{list:?}");
    let claim = receiver.store().claim(list.id()).unwrap();
    let missing = claim
        .reserve(list, &list.stored_indexes(), &progress)
        .unwrap();
    let mut batches = Vec::new();
    upload.send(&missing, |batch| {
        batches.push(batch);
        true
    });
    ObjectWriter::new(&claim)
        .unwrap()
        .receive(list, missing, batches, &progress)
        .unwrap();
    drop(sender);
    let list = receiver.store().list(&list.id()).unwrap().unwrap();
    assert_eq!(dump(&receiver.open(list, spec, task)), expected);
}

#[test]
fn upload_of_class_folders_and_manifests_includes_only_used_files() {
    let files = [
        ("set/wrap/a/1.png", ""),
        ("set/wrap/b/deep/2.png", ""),
        ("set/wrap/b/notes.txt", "private"),
        (
            "lists/train.csv",
            "file_name,label\n../set/wrap/a/1.png,x\n./own.png,y\n",
        ),
        ("lists/own.png", ""),
        ("lists/unlisted.png", ""),
    ];
    assert_upload_round_trip(Machine::new(&files), &spec("set"), None, 2);
    assert_upload_round_trip(Machine::new(&files), &spec("lists/train.csv"), None, 3);
}

#[test]
fn upload_includes_masks_boxes_and_class_names() {
    let coco = r#"{"images": [{"id": 7, "file_name": "a.png"}], "categories": [{"id": 1, "name": "cell"}],
        "annotations": [{"image_id": 7, "category_id": 1, "bbox": [2, 1, 9, 6]}]}"#;
    let files = [
        ("set/images/train/a.png", ""),
        ("set/images/val/b.png", ""),
        ("set/masks/train/a.png", ""),
        ("set/labels/train/a.txt", "0 0.5 0.5 0.4 0.4\n"),
        ("set/data.yaml", "names: [cell, dust]\n"),
        ("set/annotations/instances_train.json", coco),
    ];
    let mask = task(json!({"name": "mask", "kind": "mask"}));
    let boxes = task(json!({"name": "labels", "kind": "boxes", "length": 1, "nms_iou": 0.5}));
    for (path, task, count) in [
        ("set/images/train", &mask, 2),
        ("set/images/train", &boxes, 3),
        ("set/annotations/instances_train.json", &boxes, 2),
    ] {
        assert_upload_round_trip(Machine::new(&files), &spec(path), Some(task), count);
    }
}

#[test]
fn recognised_dataset_can_be_uploaded_as_a_folder_or_an_archive() {
    let files = [
        ("set/photos/one/a.png", ""),
        ("set/photos/two/b.png", ""),
        (
            "set/boxes.csv",
            "id,class,x,y,w,h\nA,cell,2,1,9,6\nb,dust,1,1,3,3\n",
        ),
    ];
    let boxes = task(json!({"name": "objects", "kind": "boxes", "length": 1, "nms_iou": 0.5}));
    for (root, count) in [("set", 3), ("set.tar", 1)] {
        let sender = Machine::new(&files);
        let mut archive = tar::Builder::new(Vec::new());
        archive
            .append_dir_all(".", sender.0.path().join("set"))
            .unwrap();
        fs::write(
            sender.0.path().join("set.tar"),
            archive.into_inner().unwrap(),
        )
        .unwrap();
        let recognised = crate::recognise(
            &Files::default(),
            &sender.0.path().join(root),
            &boxes,
            &Default::default(),
        );
        let (mut images, mut spec) = (recognised.unwrap().images, spec(""));
        (images.root, images.test) = (Some(root.into()), Some(images.train.clone()));
        spec.data.as_mut().unwrap().files = DataFiles::Images(images);
        assert_upload_round_trip(sender, &spec, Some(&boxes), count);
    }
}

#[test]
fn archives_and_compressed_files_are_uploaded_and_unpacked_in_the_store() {
    let sender = Machine::new(&[("set/a/1.png", ""), ("set/b/2.png", "")]);
    let options = crate::PackOptions {
        shard_bytes: 1,
        longest_side: None,
    };
    let path = |name| sender.0.path().join(name);
    crate::pack(
        &ImagesSpec::new(path("set"), None),
        &path("packed"),
        options,
        &|| (),
    )
    .unwrap();
    assert_upload_round_trip(sender, &spec("packed/train-*.tar"), None, 3);

    let sender = Machine::new(&[]);
    let idx = SyntheticDataset {
        train_samples: 4,
        test_samples: 4,
        side_px: 8,
        classes: 2,
        seed: 1,
        compression: FileCompression::Gzip,
    };
    let mut spec = spec("");
    spec.data = Some(idx.write(sender.0.path()).unwrap().data_spec());
    assert_upload_round_trip(sender, &spec, None, 4);

    let sender = Machine::new(&[]);
    let table = include_str!("../../../../worker/data/testdata/images.hex")
        .split_whitespace()
        .collect::<String>();
    let byte = |pair: &[u8]| u8::from_str_radix(str::from_utf8(pair).unwrap(), 16).unwrap();
    let table: Vec<u8> = table.as_bytes().chunks(2).map(byte).collect();
    fs::write(sender.0.path().join("train.parquet"), table).unwrap();
    assert_upload_round_trip(sender, &self::spec("train.parquet"), None, 1);
}

#[test]
fn moved_pinned_data_ignore_added_files_and_reject_changed_ones() {
    let files = [("set/a/1.png", ""), ("set/b/2.png", "")];
    let (first, spec) = (Machine::new(&files), spec("set"));
    let expected = dump(&first.open_unpinned(&spec, None));
    let list = first.list(&spec, None, Delivery::InPlace);
    drop(first);
    let moved = Machine::new(&files);
    moved.write("set/a/0.png", "", 5);
    moved.write("set/new class/3.png", "", 6);
    let splits = moved.open(list, &spec, None);
    assert_eq!(dump(&splits), expected);
    moved.write("set/b/2.png", "", 7);
    let error = splits.train.get(1, None).unwrap_err().to_string();
    assert!(
        error.contains("b/2.png\": the file has changed since"),
        "{error}"
    );
}

#[test]
fn origin_of_absolute_paths_does_not_depend_on_the_working_folder() {
    let inverse_affine = |train, base| {
        DataSource::new(&spec(train), Path::new(base))
            .unwrap()
            .origin()
            .clone()
    };
    assert_eq!(
        inverse_affine("/shared/set", "/a"),
        inverse_affine("/shared/set", "/b")
    );
    assert_eq!(inverse_affine("set", "/a").base, Path::new("/a"));
}

#[test]
fn working_folder_and_empty_folders_count_as_missing_data() {
    let node = Machine::new(&[("work/set/a/1.png", ""), ("work/other/b/2.png", "")]);
    let work = node.0.path().join("work");
    fs::create_dir(work.join("empty")).unwrap();
    let is_missing = |train| {
        DataSource::new(&spec(train), &work)
            .unwrap()
            .missing_on_node()
            .is_some()
    };
    assert_eq!([".", "..", "empty", "nothing"].map(is_missing), [true; 4]);
    assert!(!is_missing("set"));
}

/// Allows only paths that resolve to inside one folder.
#[derive(Debug)]
struct FolderPolicy(PathBuf);

impl PathPolicy for FolderPolicy {
    fn check(&self, path: &Path) -> Result<(), String> {
        match path
            .canonicalize()
            .is_ok_and(|real| !real.starts_with(&self.0))
        {
            true => Err(format!("{} is closed", path.display())),
            false => Ok(()),
        }
    }
}

#[test]
fn policy_applies_to_table_entries_symlinks_and_root_relative_paths() {
    let table = |second: &str| format!("file_name,label\nset/a/1.png,x\n{second},y\n");
    let (inside, outside) = (table("set/b/2.png"), table("../closed/b/2.png"));
    let machine = Machine::new(&[
        ("open/set/a/1.png", ""),
        ("open/set/b/2.png", ""),
        ("open/inside.csv", &inside),
        ("open/outside.csv", &outside),
        ("open/file/a/1.png", ""),
        ("open/file/b/1.png", ""),
        ("open/folder/a/1.png", ""),
        ("closed/b/2.png", ""),
        ("closed/table.csv", "secret,columns\n1,2\n"),
    ]);
    let base = machine.0.path().canonicalize().unwrap();
    for (link, target) in [("file/b/2.png", "closed/b/2.png"), ("folder/b", "closed/b")] {
        std::os::unix::fs::symlink(base.join(target), base.join("open").join(link)).unwrap();
    }
    let list = |train: &str| {
        let mut spec = spec(train);
        if let DataFiles::Images(images) = &mut spec.data.as_mut().unwrap().files {
            images.root = Some("open".into());
        }
        let mut source = DataSource::new(&spec, &base).unwrap();
        source.restrict(Arc::new(FolderPolicy(base.join("open"))));
        let (store, stamps) = (machine.store(), Stamps::default());
        source.list(None, Delivery::InPlace, &store, &stamps, &Arc::default())
    };
    list("set").unwrap();
    list("inside.csv").unwrap();
    for train in ["outside.csv", "file", "folder", "../closed/table.csv"] {
        let error = list(train).unwrap_err();
        assert!(
            matches!(error, DataError::NotAllowed(_)),
            "{train}: {error}"
        );
    }
}
