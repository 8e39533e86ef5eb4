//! Tests of the loss files and output files in a bucket.

use std::fs;
use std::path::Path;

use convoy_cleanup::{KeepCheckpoints, OpenFolder, OutputFolder};
use convoy_common::ids::NodeId;
use convoy_stores::Cancellation;
use tempfile::TempDir;

use super::{Fixture, OWN};
use crate::FilesUpload;

const LOSSES: &str = "losses-g1-worker-0.i1.bin";

fn node(name: &str) -> NodeId {
    NodeId::try_from(name.to_owned()).unwrap()
}

fn disk(files: &[(&str, &str)]) -> TempDir {
    let disk = TempDir::new().unwrap();
    for (name, text) in files {
        let path = disk.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    disk
}

impl Fixture {
    fn sync(&self, name: &str, disk: &Path, step: u64) -> Option<String> {
        let local = OutputFolder {
            folder: OpenFolder::open(disk).unwrap(),
            is_work_folder: false,
        };
        let upload = FilesUpload {
            folder: OWN,
            node: &node(name),
            step,
            local: &local,
            cancellation: &Cancellation::default(),
        };
        self.bucket.upload_files(&upload).unwrap()
    }

    /// Each stored file as `NODE PATH CONTENT`.
    fn files(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (node, stored) in self.bucket.list_files(OWN).unwrap() {
            for file in stored.files {
                let mut content = Vec::new();
                self.bucket.read_file(&file, &mut content).unwrap();
                let path = String::from_utf8(file.original.path).unwrap();
                let content = String::from_utf8(content).unwrap();
                lines.push(format!("{node} {path} {content}"));
            }
        }
        lines.sort();
        lines
    }

    fn synced_step(&self, name: &str) -> Option<u64> {
        self.bucket.list_files(OWN).unwrap()[&node(name)].synced_step
    }
}

#[test]
fn bucket_has_the_newest_version_of_each_nodes_files_and_no_secrets() {
    let fixture = Fixture::with(&[]);
    let secrets = [("spec.json", "secret"), ("coordinator/log", "secret")];
    let first = disk(&[("plots/a b.txt", "old"), secrets[0], secrets[1]]);
    let second = disk(&[("plots/a b.txt", "other")]);
    fixture.sync("n1", first.path(), 9);
    fixture.sync("n2", second.path(), 9);
    // A replaced file is a new version even within one tick of the file system's clock.
    fs::write(first.path().join("next"), "new").unwrap();
    fs::rename(
        first.path().join("next"),
        first.path().join("plots/a b.txt"),
    )
    .unwrap();
    fixture.sync("n1", first.path(), 10);
    let expected = ["n1 plots/a b.txt new", "n2 plots/a b.txt other"];
    assert_eq!(fixture.files(), expected);
    assert_eq!(fixture.synced_step("n1"), Some(10));
    assert_eq!(fixture.synced_step("n2"), Some(9));
}

#[test]
fn shared_folder_is_stored_once_and_a_new_disk_deletes_nothing() {
    let fixture = Fixture::with(&[]);
    let shared = disk(&[("a", "text")]);
    fixture.sync("n1", shared.path(), 1);
    fixture.sync("n2", shared.path(), 1);
    fixture.sync("n1", disk(&[]).path(), 2);
    assert_eq!(fixture.files(), ["n1 a text"]);
}

#[test]
fn node_with_a_file_that_cannot_be_stored_uploads_the_others_but_is_not_synced() {
    let fixture = Fixture::with(&[]);
    let disk = disk(&[("a\nb", "text"), ("c", "text")]);
    assert!(fixture.sync("n1", disk.path(), 1).is_some());
    assert_eq!(fixture.files(), ["n1 c text"]);
    assert_eq!(fixture.synced_step("n1"), None);
}

#[test]
fn loss_files_go_with_the_model_and_output_files_only_on_request() {
    let fixture = Fixture::with(&[100]);
    let listed = || fixture.bucket.folder(OWN).unwrap();
    fixture.bucket.mark_began(&listed(), 7).unwrap();
    fixture.sync("n1", disk(&[("a", "1"), (LOSSES, "2")]).path(), 100);
    let remove = |keep, deletes_outputs| {
        let removed = fixture
            .bucket
            .remove(&listed(), &keep, deletes_outputs, false);
        removed.unwrap();
    };
    remove(KeepCheckpoints::AllIfFinished, false);
    assert_eq!(fixture.files().len(), 2);
    remove(KeepCheckpoints::Nothing, false);
    assert_eq!(fixture.files(), ["n1 a 1"]);
    assert_eq!(listed().began_unix_ms, Some(7));
    remove(KeepCheckpoints::Nothing, true);
    assert_eq!(fixture.mock.keys(), [""; 0]);
}
