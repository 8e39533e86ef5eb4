//! Tests of the input store and of transfers between stores.

mod hand_made_lists;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::*;

fn content(bytes: &[u8]) -> ContentId {
    ContentId {
        digest: digest_of(bytes),
        bytes: bytes.len() as u64,
    }
}

fn random_bytes(seed: u8, bytes: usize) -> Vec<u8> {
    let mut random_bytes = vec![0; bytes];
    blake3::Hasher::new()
        .update(&[seed])
        .finalize_xof()
        .fill(&mut random_bytes);
    random_bytes
}

/// Writes `files` under `photos` in a temporary folder and lists them as `kind`.
fn write_files(files: &[(&str, Vec<u8>)], kind: fn(ContentId) -> EntryKind) -> (TempDir, FileList) {
    let base = tempfile::tempdir().unwrap();
    let root = base.path().join("photos");
    let mut entries = BTreeMap::new();
    for (name, bytes) in files {
        let path = root.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, bytes).unwrap();
        entries.insert(entry_name(&path), kind(content(bytes)));
    }
    let origin = ListOrigin {
        base: base.path().to_path_buf(),
        roots: vec![Root {
            path: root,
            is_relative: true,
        }],
    };
    let list = FileList::new(&origin, &entries).unwrap();
    (base, list)
}

fn make_upload(files: &[(&str, Vec<u8>)]) -> (TempDir, PinnedFiles) {
    let (base, list) = write_files(files, EntryKind::Stored);
    let store = Store::new(base.path().join("none"), None);
    (base, PinnedFiles::at_origin(list, store))
}

fn store(limit_mb: u64) -> (TempDir, Store) {
    let folder = tempfile::tempdir().unwrap();
    let store = Store::new(folder.path().to_path_buf(), Some(limit_mb));
    store.set_pinned(BTreeSet::new());
    (folder, store)
}

/// Sends at most `max_batches`. Returns the bytes that were missing beforehand.
fn transfer(from: &PinnedFiles, to: &Store, max_batches: usize) -> Result<u64, InputError> {
    let (list, progress) = (from.list(), Progress::default());
    let claim = to.claim(list.id())?;
    let missing_files = claim.reserve(list, &list.stored_indexes(), &progress)?;
    let (bitmap, offsets) = missing_files.to_bitmap();
    let mut sent = Vec::new();
    from.send(&MissingFiles::from_bitmap(&bitmap, &offsets), |batch| {
        sent.push(batch);
        sent.len() < max_batches
    });
    let bytes = missing_files.bytes(list);
    ObjectWriter::new(&claim)?.receive(list, missing_files, sent, &progress)?;
    if claim
        .reserve(list, &list.stored_indexes(), &progress)?
        .is_empty()
    {
        claim.mark_complete()?;
    }
    Ok(bytes)
}

#[test]
fn list_infers_folders_from_file_paths() {
    let names = ["a/1.jpg", "a.jpg", "a/b/2.jpg", "a0", "a/../c/3.jpg"];
    let (base, list) = write_files(&names.map(|name| (name, vec![1])), EntryKind::Stored);
    let root = base.path().join("photos");
    let children = |folder: &str| Vec::from_iter(list.children(&root.join(folder)));
    let child = |name: &str, is_folder| (PathBuf::from(name), is_folder);
    let top = [child("a", true), child("a.jpg", false), child("a0", false)];
    assert_eq!(children("."), top);
    assert_eq!(children("a/"), [child("1.jpg", false), child("b", true)]);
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
    let origin = ListOrigin {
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
    let large = random_bytes(1, 3 * BATCH_BYTES);
    let files = [("a", vec![]), ("b", large.clone()), ("c", large.clone())];
    let (base, upload) = make_upload(&files);
    let (_folder, store) = store(100);
    assert_eq!(transfer(&upload, &store, 2).unwrap(), large.len() as u64);
    assert_eq!(store.complete_inputs(), []);
    assert_eq!(transfer(&upload, &store, 9).unwrap(), BATCH_BYTES as u64);
    assert_eq!(store.complete_inputs(), [upload.list().id()]);
    let list = store.list(&upload.list().id()).unwrap().unwrap();
    let on_node = PinnedFiles::new(list, store.clone(), "/elsewhere".into());
    for (name, bytes) in files {
        let name = base.path().join("photos").join(name);
        fs::remove_file(&name).unwrap();
        assert!(on_node.read(&name, u64::MAX).unwrap() == bytes);
    }
}

#[test]
fn changed_data_set_sends_only_its_new_files() {
    let (_folder, store) = store(100);
    let old = [("a", random_bytes(1, 5_000)), ("b", random_bytes(2, 5_000))];
    let new = [("a", random_bytes(1, 5_000)), ("b", random_bytes(3, 700))];
    transfer(&make_upload(&old).1, &store, 9).unwrap();
    assert_eq!(transfer(&make_upload(&new).1, &store, 9).unwrap(), 700);
}

#[test]
fn file_that_changed_after_it_was_listed_is_never_stored() {
    let (base, upload) = make_upload(&[("a", random_bytes(1, 500)), ("b", random_bytes(2, 500))]);
    fs::write(base.path().join("photos/a"), random_bytes(3, 500)).unwrap();
    let (_folder, store) = store(100);
    transfer(&upload, &store, 9).unwrap();
    assert!(!store.is_complete(&upload.list().id()));
    assert_eq!(transfer(&upload, &store, 9).unwrap(), 500);
}

#[test]
fn eviction_removes_the_lru_input_but_keeps_shared_objects() {
    let (_folder, store) = store(1);
    let shared = ("shared", random_bytes(0, 200_000));
    let uploads =
        [1, 2, 3].map(|seed| make_upload(&[shared.clone(), ("own", random_bytes(seed, 300_000))]));
    let [first, second, third] = uploads.each_ref().map(|(_, upload)| upload.list().id());
    for (_, upload) in &uploads[..2] {
        transfer(upload, &store, 9).unwrap();
    }
    drop(store.claim(first).unwrap());
    assert_eq!(transfer(&uploads[2].1, &store, 9).unwrap(), 300_000);
    assert_eq!(
        BTreeSet::from_iter(store.complete_inputs()),
        [first, third].into()
    );
    assert!(!store.has(&second) && !store.has(&digest_of(&random_bytes(2, 300_000))));
    assert!(store.has(&digest_of(&shared.1)));
}

#[test]
fn input_that_cannot_fit_is_rejected_without_evicting() {
    let (_folder, store) = store(1);
    let uploads = [1, 2, 3].map(|seed| make_upload(&[("a", random_bytes(seed, 300_000))]));
    for (_, upload) in &uploads {
        transfer(upload, &store, 9).unwrap();
    }
    let [pinned, used, idle] = uploads.each_ref().map(|(_, upload)| upload.list().id());
    store.set_pinned([pinned].into());
    let _in_use = store.claim(used).unwrap();
    let error = transfer(
        &make_upload(&[("a", random_bytes(4, 500_000))]).1,
        &store,
        9,
    )
    .unwrap_err();
    assert!(
        error
            .to_string()
            .contains("limited to 1.0 MB and has 614.4 kB"),
        "{error}"
    );
    assert_eq!(store.complete_inputs().len(), 3);
    assert_eq!(store.free(&[pinned, used, idle], true).unwrap(), 307_200);
    assert_eq!(store.free(&[pinned, used, idle], false).unwrap(), 307_200);
    assert_eq!(
        BTreeSet::from_iter(store.complete_inputs()),
        [pinned, used].into()
    );
}

#[test]
fn store_evicts_nothing_until_pins_are_set() {
    let (folder, store) = store(1);
    transfer(
        &make_upload(&[("a", random_bytes(1, 600_000))]).1,
        &store,
        9,
    )
    .unwrap();
    let restarted = Store::new(folder.path().to_path_buf(), Some(1));
    let other = make_upload(&[("a", random_bytes(2, 600_000))]);
    assert!(
        transfer(&other.1, &restarted, 9)
            .unwrap_err()
            .is_out_of_space()
    );
}

#[test]
fn changed_and_missing_files_are_reported_and_fail_to_read() {
    let files = ["a", "b", "c"].map(|name| (name, name.repeat(9).into_bytes()));
    let (base, list) = write_files(&files, EntryKind::InPlace);
    let (_folder, store) = store(1);
    let pinned = PinnedFiles::new(list, store, base.path().to_path_buf());
    let path = |name| base.path().join("photos").join(name);
    fs::write(path("a"), "A".repeat(9)).unwrap();
    fs::remove_file(path("b")).unwrap();
    let needed = pinned
        .needed_from_store(&Stamps::default(), &Progress::default())
        .unwrap();
    let expected = format!("{:?} has changed, {:?} is missing", path("a"), path("b"));
    assert_eq!(pinned.mismatches(needed).to_string(), expected);
    let error = pinned.read(&path("a"), 100).unwrap_err();
    assert!(error.to_string().contains("has changed since"), "{error}");
}

#[test]
fn corrupt_object_is_deleted_on_read_and_fetched_again() {
    let (base, upload) = make_upload(&[("a", random_bytes(1, 500))]);
    let (_folder, store) = store(1);
    transfer(&upload, &store, 9).unwrap();
    fs::write(
        store.object_path(&digest_of(&random_bytes(1, 500))),
        random_bytes(2, 500),
    )
    .unwrap();
    let list = store.list(&upload.list().id()).unwrap().unwrap();
    let on_node = PinnedFiles::new(list, store.clone(), PathBuf::new());
    assert!(on_node.read(&base.path().join("photos/a"), 1_000).is_err());
    assert_eq!(transfer(&upload, &store, 9).unwrap(), 500);
}

#[test]
fn reported_object_is_deleted_only_if_it_is_damaged() {
    let (_base, upload) = make_upload(&[("a", random_bytes(1, 500)), ("b", random_bytes(2, 500))]);
    let (folder, store) = store(1);
    transfer(&upload, &store, 9).unwrap();
    let digests = [1, 2].map(|seed| digest_of(&random_bytes(seed, 500)));
    fs::write(store.object_path(&digests[0]), "other").unwrap();
    // Like a sandbox's store, this one can't delete its objects: they are folders.
    let sandbox = Store::new(folder.path().join("sandbox"), None);
    for digest in &digests {
        fs::create_dir_all(sandbox.object_path(digest)).unwrap();
        sandbox.discard(digest);
    }
    store.discard_reported(&sandbox.unpacked_folder());
    assert_eq!(digests.map(|digest| store.has(&digest)), [false, true]);
}

#[test]
fn digest_cache_skips_unchanged_files_but_detects_rewrites_with_the_old_mtime() {
    let (folder, store) = store(1);
    let path = folder.path().join("file");
    fs::write(&path, "one").unwrap();
    let hash = || {
        let (stamps, progress) = (store.stamps(&digest_of(b"key")), Progress::default());
        let actual = stamps.hash_file(&path, "reading", &progress).unwrap();
        stamps.finish();
        (actual, progress.status().unwrap().done_bytes)
    };
    // A freshly written file is not cached, so repeat until no bytes are read.
    while hash() != (content(b"one"), 0) {}
    let mtime = fs::metadata(&path).unwrap().modified().unwrap();
    fs::write(&path, "two").unwrap();
    fs::File::open(&path).unwrap().set_modified(mtime).unwrap();
    assert_eq!(hash(), (content(b"two"), 3));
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
        let writer = ObjectWriter::new(&claim).unwrap();
        let mut first = writer.resume_synced(&key, &progress).unwrap();
        first.append(b"abcd").unwrap();
        let mut second = match restarts {
            true => writer.create(&key).unwrap(),
            false => writer.resume_synced(&key, &progress).unwrap(),
        };
        second.append(b"ab").unwrap();
        first.append(b"ef").unwrap();
        let content = writer.accept_new(first).unwrap();
        assert_eq!(writer.finish().is_err(), restarts);
        second.append(b"c").unwrap();
        let stored = fs::read(store.object_path(&content.digest)).ok();
        assert_eq!(stored, (!restarts).then(|| b"abcdef".to_vec()));
    }
}
