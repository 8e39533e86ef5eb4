use std::fs;
use std::os::unix::fs::symlink;

use tempfile::TempDir;

use super::*;

/// A job's folder with these files, which is its work folder too.
fn folder_with(paths: &[impl AsRef<Path>]) -> (TempDir, OutputFolder) {
    let root = tempfile::tempdir().unwrap();
    for path in paths {
        let path = root.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "text").unwrap();
    }
    let folder = OutputFolder {
        folder: OpenFolder::open(root.path()).unwrap(),
        is_work_folder: true,
    };
    (root, folder)
}

fn list_all(folder: &OutputFolder, images: Option<v1::StepRange>) -> Vec<String> {
    let mut part = v1::OutputsPart {
        images,
        ..Default::default()
    };
    let mut paths = Vec::new();
    loop {
        let page = folder.list(&part).unwrap();
        for file in page.files {
            part.list_after.clone_from(&file.path);
            paths.push(String::from_utf8(file.path).unwrap());
        }
        if !page.has_more {
            return paths;
        }
    }
}

#[test]
fn convoys_own_files_and_links_are_neither_listed_nor_read() {
    let hidden = [
        "spec.json",
        "coordinator/.address.json",
        "logs/worker-0.log",
        "losses-g1-worker-0.i1.bin",
        "step-00000005/manifest.json",
        "plots/.a.png.convoy.tmp",
    ];
    let (root, folder) = folder_with(&[&hidden[..], &["plots/a.png"]].concat());
    symlink("spec.json", root.path().join("file-link")).unwrap();
    symlink("coordinator", root.path().join("folder-link")).unwrap();
    assert_eq!(list_all(&folder, None), ["plots/a.png"]);
    assert_eq!(
        folder.read("plots/a.png".as_ref(), 1).unwrap().bytes,
        b"ext"
    );
    let disguised = [
        "spec.json/",
        "./spec.json",
        "plots/../spec.json",
        "logs//worker-0.log",
        "file-link",
        "folder-link/.address.json",
    ];
    for path in hidden.into_iter().chain(disguised) {
        assert!(folder.read(path.as_ref(), 0).is_err(), "{path}");
    }
}

#[test]
fn secrets_are_not_read_from_the_work_folder_of_another_node() {
    let (_root, mut folder) = folder_with(&["spec.json", "coordinator/key", "plots/spec.json"]);
    folder.is_work_folder = false;
    assert_eq!(list_all(&folder, None), ["plots/spec.json"]);
    assert!(folder.read("spec.json".as_ref(), 0).is_err());
}

#[test]
fn secrets_are_not_read_from_the_copies_of_drains() {
    let hidden = [
        "drained-nodes/n1/spec.json",
        "drained-nodes/n1/state.backup",
        "drained-nodes/n1/coordinator/key",
    ];
    let shown = ["drained-nodes/n1/plots/spec.json"];
    let (_root, folder) = folder_with(&[&hidden[..], &shown].concat());
    assert_eq!(list_all(&folder, None), shown);
    for path in hidden {
        assert!(folder.read(path.as_ref(), 0).is_err(), "{path}");
    }
}

#[test]
fn pages_list_each_file_once() {
    // As bytes, `a.b/` would sort before `a/`.
    let path = |folder, index| format!("{folder}/{index:0250}");
    let in_folder = |folder| (0..150).map(move |index| path(folder, index));
    let paths: Vec<_> = ["a", "a.b", "c/d"]
        .into_iter()
        .flat_map(in_folder)
        .collect();
    let (_root, folder) = folder_with(&paths);
    assert!(folder.list(&v1::OutputsPart::default()).unwrap().has_more);
    assert_eq!(list_all(&folder, None), paths);
}

#[test]
fn list_of_images_has_only_those_of_the_requested_steps() {
    let wanted = [
        "drained-nodes/n1/images/step-00000002/a.png",
        "images/step-00000003/a.png",
    ];
    let others = [
        "drained-nodes/notes.txt",
        "images/step-00000001/a.png",
        "images/step-00000002",
        "images/step-00000003/a.svg",
        "images/step-00000003/b.png/c.png",
        "images/step-00000004/a.png",
    ];
    let (_root, folder) = folder_with(&[&wanted[..], &others].concat());
    let steps = v1::StepRange { first: 2, last: 3 };
    assert_eq!(list_all(&folder, Some(steps)), wanted);
}

#[test]
fn path_that_is_too_long_is_reported_and_the_other_files_are_listed() {
    let long = format!("{}/", "d".repeat(200)).repeat(5) + "file";
    let (_root, folder) = folder_with(&["a.txt", &long, "z.txt"]);
    let mut part = v1::OutputsPart::default();
    // Files are left out only for a caller that allows it.
    folder.list(&part).unwrap_err();
    part.allows_omissions = true;
    let page = folder.list(&part).unwrap();
    let paths = Vec::from_iter(page.files.into_iter().map(|file| file.path));
    assert_eq!(paths, [b"a.txt", b"z.txt"]);
    assert!(page.omission.unwrap().contains("longer than 900 bytes"));
}
