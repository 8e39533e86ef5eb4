use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::*;

fn content(bytes: &[u8]) -> Content {
    Content {
        digest: digest_of(bytes),
        bytes: bytes.len() as u64,
    }
}

fn noise(seed: u8, bytes: usize) -> Vec<u8> {
    let mut noise = vec![0; bytes];
    blake3::Hasher::new()
        .update(&[seed])
        .finalize_xof()
        .fill(&mut noise);
    noise
}

/// Files below `photos` of a new folder, listed as `kind`.
fn written(files: &[(&str, Vec<u8>)], kind: fn(Content) -> EntryKind) -> (TempDir, FileList) {
    let base = tempfile::tempdir().unwrap();
    let root = base.path().join("photos");
    let mut entries = BTreeMap::new();
    for (name, bytes) in files {
        let path = root.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, bytes).unwrap();
        entries.insert(entry_name(&path), kind(content(bytes)));
    }
    let origin = Origin {
        base: base.path().to_path_buf(),
        roots: vec![Root {
            path: root,
            is_relative: true,
        }],
    };
    let list = FileList::new(&origin, &entries).unwrap();
    (base, list)
}

fn upload_of(files: &[(&str, Vec<u8>)]) -> (TempDir, PinnedFiles) {
    let (base, list) = written(files, EntryKind::Stored);
    let store = Store::new(base.path().join("none"), None);
    (base, PinnedFiles::at_origin(list, store))
}

fn store(limit_mb: u64) -> (TempDir, Store) {
    let folder = tempfile::tempdir().unwrap();
    let store = Store::new(folder.path().to_path_buf(), Some(limit_mb));
    store.set_pinned(BTreeSet::new());
    (folder, store)
}

/// Sends at most `batches`, and returns the bytes that were wanted.
fn transfer(from: &PinnedFiles, to: &Store, batches: usize) -> Result<u64, InputError> {
    let (list, progress) = (from.list(), Progress::default());
    let claim = to.claim(list.id())?;
    let wanted = claim.reserve(list, &list.stored(), &progress)?;
    let (bitmap, offsets) = wanted.to_bitmap();
    let mut sent = Vec::new();
    from.send(&Wanted::from_bitmap(&bitmap, &offsets), |batch| {
        sent.push(batch);
        sent.len() < batches
    });
    let bytes = wanted.bytes(list);
    Intake::new(&claim)?.receive(list, wanted, sent, &progress)?;
    if claim.reserve(list, &list.stored(), &progress)?.is_empty() {
        claim.complete()?;
    }
    Ok(bytes)
}

#[test]
fn list_knows_folders_by_the_names_below_them() {
    let names = ["a/1.jpg", "a.jpg", "a/b/2.jpg", "a0", "a/../c/3.jpg"];
    let (base, list) = written(&names.map(|name| (name, vec![1])), EntryKind::Stored);
    let root = base.path().join("photos");
    let children = |folder: &str| Vec::from_iter(list.children(&root.join(folder)));
    let named = |name: &str, is_folder| (PathBuf::from(name), is_folder);
    let top = [named("a", true), named("a.jpg", false), named("a0", false)];
    assert_eq!(children("."), top);
    assert_eq!(children("a/"), [named("1.jpg", false), named("b", true)]);
    assert_eq!(list.find(&root.join("./a//b")), Some(EntryKind::Folder));
    assert_eq!(list.find(&root.join("a/1")), None);
    assert_eq!(FileList::parse(list.as_bytes().to_vec()).unwrap(), list);
}

#[test]
fn relative_paths_move_with_the_base_and_absolute_ones_stay() {
    let root = |path: &str, is_relative| Root {
        path: path.into(),
        is_relative,
    };
    let origin = Origin {
        base: "/a/work".into(),
        roots: vec![root("/a/data/train", true), root("/a/work/test", false)],
    };
    let location = |name: &str| origin.location(Path::new(name), Path::new("/b/c/work"));
    assert_eq!(
        location("/a/data/labels/1.txt"),
        Path::new("/b/c/data/labels/1.txt")
    );
    assert_eq!(
        location("/a/work/test/1.jpg"),
        Path::new("/a/work/test/1.jpg")
    );
}

#[test]
fn interrupted_transfer_resumes_within_a_file_and_sends_equal_files_once() {
    let large = noise(1, 3 * BATCH_BYTES);
    let files = [("a", vec![]), ("b", large.clone()), ("c", large.clone())];
    let (base, upload) = upload_of(&files);
    let (_folder, store) = store(100);
    assert_eq!(transfer(&upload, &store, 2).unwrap(), large.len() as u64);
    assert_eq!(store.inputs(), []);
    assert_eq!(transfer(&upload, &store, 9).unwrap(), BATCH_BYTES as u64);
    assert_eq!(store.inputs(), [upload.list().id()]);
    let list = store.list(&upload.list().id()).unwrap().unwrap();
    let there = PinnedFiles::new(list, store.clone(), "/elsewhere".into());
    for (name, bytes) in files {
        let name = base.path().join("photos").join(name);
        fs::remove_file(&name).unwrap();
        assert!(there.read(&name, u64::MAX).unwrap() == bytes);
    }
}

#[test]
fn changed_data_set_sends_only_its_new_files() {
    let (_folder, store) = store(100);
    let old = [("a", noise(1, 5_000)), ("b", noise(2, 5_000))];
    let new = [("a", noise(1, 5_000)), ("b", noise(3, 700))];
    transfer(&upload_of(&old).1, &store, 9).unwrap();
    assert_eq!(transfer(&upload_of(&new).1, &store, 9).unwrap(), 700);
}

#[test]
fn file_that_changed_after_it_was_listed_is_never_stored() {
    let (base, upload) = upload_of(&[("a", noise(1, 500)), ("b", noise(2, 500))]);
    fs::write(base.path().join("photos/a"), noise(3, 500)).unwrap();
    let (_folder, store) = store(100);
    transfer(&upload, &store, 9).unwrap();
    assert!(!store.is_complete(&upload.list().id()));
    assert_eq!(transfer(&upload, &store, 9).unwrap(), 500);
}

#[test]
fn least_recently_used_input_is_evicted_but_not_what_others_share() {
    let (_folder, store) = store(1);
    let shared = ("shared", noise(0, 200_000));
    let uploads = [1, 2, 3].map(|seed| upload_of(&[shared.clone(), ("own", noise(seed, 300_000))]));
    let [first, second, third] = uploads.each_ref().map(|(_, upload)| upload.list().id());
    for (_, upload) in &uploads[..2] {
        transfer(upload, &store, 9).unwrap();
    }
    drop(store.claim(first).unwrap());
    assert_eq!(transfer(&uploads[2].1, &store, 9).unwrap(), 300_000);
    assert_eq!(BTreeSet::from_iter(store.inputs()), [first, third].into());
    assert!(!store.has(&second) && !store.has(&digest_of(&noise(2, 300_000))));
    assert!(store.has(&digest_of(&shared.1)));
}

#[test]
fn input_that_does_not_fit_beside_pinned_and_used_ones_is_refused_and_evicts_nothing() {
    let (_folder, store) = store(1);
    let uploads = [1, 2, 3].map(|seed| upload_of(&[("a", noise(seed, 300_000))]));
    for (_, upload) in &uploads {
        transfer(upload, &store, 9).unwrap();
    }
    let [pinned, used, idle] = uploads.each_ref().map(|(_, upload)| upload.list().id());
    store.set_pinned([pinned].into());
    let _in_use = store.claim(used).unwrap();
    let error = transfer(&upload_of(&[("a", noise(4, 500_000))]).1, &store, 9).unwrap_err();
    assert!(
        error
            .to_string()
            .contains("its limit is 1.0 MB, of which 614.4 kB"),
        "{error}"
    );
    assert_eq!(store.inputs().len(), 3);
    assert_eq!(store.free(&[pinned, used, idle], true).unwrap(), 307_200);
    assert_eq!(store.free(&[pinned, used, idle], false).unwrap(), 307_200);
    assert_eq!(BTreeSet::from_iter(store.inputs()), [pinned, used].into());
}

#[test]
fn store_that_was_not_told_its_pins_evicts_nothing() {
    let (folder, store) = store(1);
    transfer(&upload_of(&[("a", noise(1, 600_000))]).1, &store, 9).unwrap();
    let restarted = Store::new(folder.path().to_path_buf(), Some(1));
    let other = upload_of(&[("a", noise(2, 600_000))]);
    assert!(
        transfer(&other.1, &restarted, 9)
            .unwrap_err()
            .is_lack_of_room()
    );
}

#[test]
fn changed_and_missing_files_are_named_and_never_read_as_if_nothing_happened() {
    let files = ["a", "b", "c"].map(|name| (name, name.repeat(9).into_bytes()));
    let (base, list) = written(&files, EntryKind::InPlace);
    let (_folder, store) = store(1);
    let pinned = PinnedFiles::new(list, store, base.path().to_path_buf());
    let path = |name| base.path().join("photos").join(name);
    fs::write(path("a"), "A".repeat(9)).unwrap();
    fs::remove_file(path("b")).unwrap();
    let needed = pinned
        .needed(&Stamps::default(), &Progress::default())
        .unwrap();
    let expected = format!("{:?} has changed, {:?} is missing", path("a"), path("b"));
    assert_eq!(pinned.difference(needed).to_string(), expected);
    let error = pinned.read(&path("a"), 100).unwrap_err();
    assert!(error.to_string().contains("has changed since"), "{error}");
}

#[test]
fn damaged_object_is_deleted_when_it_is_read_and_wanted_again() {
    let (base, upload) = upload_of(&[("a", noise(1, 500))]);
    let (_folder, store) = store(1);
    transfer(&upload, &store, 9).unwrap();
    fs::write(store.object(&digest_of(&noise(1, 500))), noise(2, 500)).unwrap();
    let list = store.list(&upload.list().id()).unwrap().unwrap();
    let there = PinnedFiles::new(list, store.clone(), PathBuf::new());
    assert!(there.read(&base.path().join("photos/a"), 1_000).is_err());
    assert_eq!(transfer(&upload, &store, 9).unwrap(), 500);
}

#[test]
fn unchanged_file_is_read_once_and_a_rewritten_one_again_despite_its_old_date() {
    let (folder, store) = store(1);
    let path = folder.path().join("file");
    fs::write(&path, "one").unwrap();
    let look = || {
        let (stamps, progress) = (store.stamps(&digest_of(b"key")), Progress::default());
        let found = stamps.content(&path, "reading", &progress).unwrap();
        stamps.finish();
        (found, progress.status().unwrap().done_bytes)
    };
    // A file that was written this moment is not trusted to stay as it is.
    while look() != (content(b"one"), 0) {}
    let date = fs::metadata(&path).unwrap().modified().unwrap();
    fs::write(&path, "two").unwrap();
    fs::File::open(&path).unwrap().set_modified(date).unwrap();
    assert_eq!(look(), (content(b"two"), 3));
}

#[test]
fn status_shows_bytes_and_time_left() {
    let status = StagingStatus {
        stage: "fetching the data".to_owned(),
        done_bytes: 1_200_000_000,
        total_bytes: 4_000_000_000,
        time_left: Some(std::time::Duration::from_secs(25)),
        source: None,
    };
    assert_eq!(
        status.to_string(),
        "fetching the data: 1.2 GB of 4.0 GB, 25 s left"
    );
}

#[test]
fn second_writer_of_a_partial_file_never_damages_the_object() {
    for restarts in [false, true] {
        let (_folder, store) = store(100);
        let (key, progress) = (digest_of(b"key"), Progress::default());
        let claim = store.claim(key).unwrap();
        let intake = Intake::new(&claim).unwrap();
        let mut first = intake.resume_synced(&key, &progress).unwrap();
        first.append(b"abcd").unwrap();
        let mut second = match restarts {
            true => intake.create(&key).unwrap(),
            false => intake.resume_synced(&key, &progress).unwrap(),
        };
        second.append(b"ab").unwrap();
        first.append(b"ef").unwrap();
        let content = intake.accept_new(first).unwrap();
        assert_eq!(intake.finish().is_err(), restarts);
        second.append(b"c").unwrap();
        let stored = fs::read(store.object(&content.digest)).ok();
        assert_eq!(stored, (!restarts).then(|| b"abcdef".to_vec()));
    }
}
