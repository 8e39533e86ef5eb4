//! Fuzz targets for transfers of job inputs: file lists, and the batches that carry file contents.

use std::collections::BTreeMap;
use std::path::Path;

use convoy_inputs::{
    Batch, ContentId, EntryKind, FileList, ListOrigin, ObjectWriter, Progress, Root, Span, Store,
    digest_of,
};

const FILES: [(&str, &[u8]); 2] = [
    ("/data/a/1.png", b"first"),
    ("/data/b/2.png", b"the second"),
];

fn example_list() -> FileList {
    let entry = |(name, bytes): (&str, &[u8])| {
        let (digest, bytes) = (digest_of(bytes), bytes.len() as u64);
        (name.into(), EntryKind::Stored(ContentId { digest, bytes }))
    };
    let mut entries = BTreeMap::from(FILES.map(entry));
    entries.insert(b"/data/empty".to_vec(), EntryKind::Folder);
    let root = Root {
        path: "/data".into(),
        is_relative: true,
    };
    let origin = ListOrigin {
        base: "/".into(),
        roots: vec![root],
    };
    FileList::new(&origin, &entries).expect("a short list")
}

pub(crate) fn fuzz_file_list(bytes: &[u8]) {
    let Ok(list) = FileList::parse(bytes.to_vec()) else {
        return;
    };
    let (files, _) = list.totals();
    assert!(list.stored_indexes().len() as u64 <= files);
    for (_, entry) in list.entries().take(64) {
        let _ = list.find(entry.name);
        let _ = list.origin().location(entry.name, Path::new("/elsewhere"));
        let _ = list.children(entry.name.parent().unwrap_or(entry.name));
    }
}

pub(crate) fn file_list_seeds() -> Vec<Vec<u8>> {
    vec![example_list().as_bytes().to_vec()]
}

/// The input is a span count, three bytes per span, then the data.
pub(crate) fn fuzz_file_batch(bytes: &[u8]) {
    let Some((count, rest)) = bytes.split_first() else {
        return;
    };
    let (spans, data) = rest.split_at(rest.len().min(3 * usize::from(*count % 8)));
    let span = |[index, offset, bytes]: &[u8; 3]| Span {
        index: (*index).into(),
        offset: (*offset).into(),
        bytes: (*bytes).into(),
    };
    let batch = Batch {
        spans: spans.as_chunks().0.iter().map(span).collect(),
        data: data.to_vec(),
    };
    // Prefer a memory file system, because every object is fsynced.
    let folder = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
    let folder = folder.expect("a temporary folder");
    let (store, list) = (Store::new(folder.path().into(), Some(1)), example_list());
    let (claim, progress) = (
        store.claim(list.id()).expect("a claim"),
        Progress::default(),
    );
    let missing = claim
        .reserve(&list, &list.stored_indexes(), &progress)
        .expect("room");
    let object_writer = ObjectWriter::new(&claim).expect("a folder");
    let _ = object_writer.receive(&list, missing, [batch], &progress);
    for (_, content) in FILES {
        let stored = std::fs::read(store.object_path(&digest_of(content)));
        assert!(stored.ok().is_none_or(|stored| stored == content));
    }
}

pub(crate) fn file_batch_seeds() -> Vec<Vec<u8>> {
    vec![[&[3, 0, 0, 5, 1, 0, 4, 1, 4, 6], FILES[0].1, FILES[1].1].concat()]
}
