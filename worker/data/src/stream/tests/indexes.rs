//! Tests where indexes come from, and that workers need no list of all samples.

use std::sync::Mutex;

use convoy_common::spec::DataFiles;
use convoy_common::task::Task;

use super::*;
use crate::files::locked;
use crate::stream::{
    ExistingIndexes, IndexKind, IndexOptions, IndexReport, ScanStore, ScanTask, write_indexes,
};

/// A peer with an input store in `folder`. Also returns the shards that it has scanned.
fn peer(node: &Node, folder: &TempDir, can_scan: bool) -> (IndexPeer, Arc<Mutex<Vec<String>>>) {
    let environment = node.source().environment();
    let store = Store::new(folder.path().into(), None);
    let scanned = Arc::<Mutex<Vec<String>>>::default();
    let log = Arc::clone(&scanned);
    let send = move |address: &Path, shard: &convoy_stores::RemoteFile, task: ScanTask<'_>| {
        if task == ScanTask::Scan {
            locked(&log).push(shard.name.clone());
        }
        let stored = ScanStore::open(&store, address, IndexKind::Images).unwrap();
        stored
            .serve(shard, task, &environment, &Arc::default())
            .ok()
    };
    let send = Arc::new(send);
    (IndexPeer { can_scan, send }, scanned)
}

fn broken_peer(reply: Option<&'static [u8]>) -> IndexPeer {
    IndexPeer {
        can_scan: true,
        send: Arc::new(move |_, _, task| match task {
            ScanTask::Find | ScanTask::Scan => reply.map(<[u8]>::to_vec),
            ScanTask::Store(_) => None,
        }),
    }
}

impl Node {
    pub(super) fn source(&self) -> DataSource {
        DataSource::new(&self.spec(1), Path::new("/")).unwrap()
    }

    pub(super) fn write_indexes(&self, address: &str) -> IndexReport {
        let environment = self.source().environment();
        write_indexes(
            Path::new(address),
            IndexKind::Images,
            ExistingIndexes::Keep,
            &environment,
            &Arc::default(),
        )
        .unwrap()
    }

    /// Adds copies of the first shard until there are `count`, and counts them in `_info.json`.
    fn put_counted_copies(&self, count: usize, claimed_samples: usize, bytes: usize) {
        let names = Vec::from_iter((0..count).map(|number| format!("train-{number}.tar")));
        let mut content = shard(0, mixed);
        content.resize(bytes, 0);
        for name in &names[1..] {
            self.bucket.put(name, content.clone());
        }
        let mut lengths = vec![claimed_samples; count];
        lengths[0] = SHARD_SAMPLES;
        let info = json!({"splits": {"train": {"filenames": names, "shard_lengths": lengths}}});
        self.bucket.put("_info.json", info.to_string().into());
    }
}

#[test]
fn shards_are_scanned_once_by_all_nodes_even_if_some_fail() {
    let (mut node, folder) = (Node::new(sorted), TempDir::new().unwrap());
    let (good, scanned) = peer(&node, &folder, true);
    node.peers = vec![broken_peer(None), broken_peer(Some(b"{")), good];
    let hash = node.open(1).0.index_hash().unwrap();
    assert!((0.99..1.01).contains(&node.take_fetched_share()));
    assert!(!locked(&scanned).is_empty());
    node.peers.clear();
    assert_eq!(node.open(1).0.index_hash().unwrap(), hash);
    assert_eq!(node.take_fetched_share(), 0.0);
}

#[test]
fn scans_survive_the_loss_of_the_node_that_made_the_list() {
    let (mut node, folder) = (Node::new(sorted), TempDir::new().unwrap());
    let (helper, scanned) = peer(&node, &folder, true);
    node.peers = vec![helper];
    let hash = node.open(1).0.index_hash().unwrap();
    assert!(locked(&scanned).len() <= SHARDS, "both nodes have scanned");
    node.take_fetched_share();

    node.folder = TempDir::new().unwrap();
    node.peers = vec![peer(&node, &folder, false).0];
    assert_eq!(node.open(1).0.index_hash().unwrap(), hash);
    assert_eq!(node.take_fetched_share(), 0.0);
}

#[test]
fn written_indexes_save_the_scan_and_change_no_sample() {
    let mut node = Node::new(sorted);
    let hash = node.open(1).0.index_hash().unwrap();
    let report = node.write_indexes("s3://data");
    assert_eq!((report.written, report.images), (9, 1_350));
    let info: Value = serde_json::from_slice(&node.bucket.get("_info.json").unwrap()).unwrap();
    assert_eq!(
        info["splits"]["train"]["shard_lengths"],
        json!(vec![SHARD_SAMPLES; SHARDS])
    );
    node.folder = TempDir::new().unwrap();
    node.take_fetched_share();
    let (dataset, _) = node.open(100);
    assert_eq!(dataset.index_hash().unwrap(), hash);
    assert_whole_epoch(node.train(&dataset, &[0, 1, 2, 3], 0, 100).unwrap(), sorted);
    assert!(node.take_fetched_share() < 1.01);
}

#[test]
fn stale_index_is_written_again_and_a_file_of_another_program_is_left_alone() {
    let node = Node::new(sorted);
    node.write_indexes("s3://data/train-*.tar");
    assert_eq!(node.bucket.get("_info.json"), None);
    let longer = [shard(0, mixed), vec![0; 512]].concat();
    node.bucket.put("train-0.tar", longer);
    node.bucket.put("train-1.tar.index", b"v1.2 150".into());
    let report = node.write_indexes("s3://data/train-*.tar");
    assert_eq!((report.written, report.unchanged), (1, 6));
    assert_eq!(report.foreign, ["train-1.tar.index"]);
    assert_eq!(node.bucket.get("train-1.tar.index").unwrap(), b"v1.2 150");
    assert_eq!(node.open(100).0.get(1, None).unwrap().label, Some(3));
}

#[test]
fn indexing_warns_of_empty_and_compressed_shards_and_of_stale_counts() {
    let node = Node::new(sorted);
    assert_eq!(node.write_indexes("s3://data").warnings, [""; 0]);
    node.bucket.put("train-1.tar", Vec::new());
    node.bucket.put("train-9.tar.gz", vec![0x1f, 0x8b]);
    let warnings = node.write_indexes("s3://data").warnings;
    let starts = [
        "train-9.tar.gz is compressed",
        "train-1.tar: ",
        "_info.json has the wrong image count",
    ];
    assert_eq!(warnings.len(), starts.len(), "{warnings:?}");
    for (warning, start) in warnings.iter().zip(starts) {
        assert!(warning.starts_with(start), "{warning}");
    }
}

/// All that a job's results and fingerprint depend on.
fn observe(node: &Node, dataset: &Arc<dyn Dataset>) -> String {
    let blocks = dataset.as_streamed().unwrap().blocks();
    let samples = (0..dataset.len()).step_by(37).map(|index| {
        let sample = dataset.get(index, None).unwrap();
        (dataset.path(index), dataset.label(index).unwrap(), sample)
    });
    let order = node.train(dataset, &[2], 20, 100).unwrap();
    let (hash, names) = (dataset.index_hash().unwrap(), dataset.class_names());
    format!(
        "{hash:?} {names:?} {blocks:?} {:?} {order:?}",
        Vec::from_iter(samples)
    )
}

#[test]
fn samples_by_shard_equal_a_list_of_all_samples() {
    let declared = Task {
        is_classifier: false,
        ..Task::classifier([3, 8, 8], CLASSES as u32)
    };
    for (class_of, counted_shards) in [(sorted as fn(usize) -> usize, 0), (mixed, 0), (mixed, 5)] {
        let node = Node::new(class_of);
        let names = Vec::from_iter((0..counted_shards).map(|number| format!("train-{number}.tar")));
        let lengths = vec![SHARD_SAMPLES; counted_shards];
        let info = json!({"splits": {"train": {"filenames": names, "shard_lengths": lengths}}});
        node.bucket.put("_info.json", info.to_string().into());
        node.bucket.put("train-00.tar", vec![0; 1_024]);
        let (_, files) = node.open(100);
        for task in [None, Some(&declared)] {
            let data = node.spec(100).data.unwrap();
            let open = |files: &Files| files.open(&data, None, task).unwrap().train;
            let listed = observe(&node, &open(&files));
            assert_eq!(observe(&node, &open(&files.for_training())), listed);
        }
    }
}

#[test]
fn damaged_table_is_made_again() {
    let node = Node::new(sorted);
    let hash = node.open(100).0.index_hash().unwrap();
    let tables = Vec::from_iter(
        node.folder
            .path()
            .join("unpacked")
            .read_dir()
            .unwrap()
            .flatten(),
    );
    assert!(tables.len() > SHARDS / 2);
    for table in tables {
        let mut bytes = std::fs::read(table.path()).unwrap();
        bytes[9] ^= 1;
        std::fs::write(table.path(), bytes).unwrap();
    }
    assert_eq!(node.open(100).0.index_hash().unwrap(), hash);
}

#[test]
fn share_of_streamed_shards_is_still_held_out() {
    let node = Node::new(mixed);
    let mut data = node.spec(100).data.unwrap();
    let DataFiles::Images(images) = &mut data.files else {
        panic!("the spec has images");
    };
    images.validation_share = Some(0.25);
    let (_, files) = node.open(100);
    let splits = files.for_training().open(&data, None, None).unwrap();
    let held_out = splits.validation.unwrap().len();
    assert!(held_out > 0 && splits.train.len() + held_out == SAMPLES);
}

#[test]
fn check_of_very_many_samples_looks_at_some_shards_and_estimates_the_rest() {
    let node = Node::new(mixed);
    node.put_counted_copies(SHARDS, 1_000, 1_000 * 2_048);
    let spec = node.spec(100);
    let options = IndexOptions {
        max_scanned_bytes: Some(u64::MAX),
        ..IndexOptions::from_spec(&spec)
    };
    let store = Store::new(node.folder.path().into(), None);
    let environment = node.source().environment();
    let sizes = spec.streaming().unwrap();
    let files = Files::default();
    let files = files.streaming(
        &spec.data_locations(),
        sizes,
        &options,
        &environment,
        &store,
    );
    let splits = files.unwrap().open(spec.data.as_ref().unwrap(), None, None);
    let train = splits.unwrap().train;
    assert!(train.len() <= 5_000, "{}", train.len());
    assert!((6_000..8_000).contains(&train.estimated_len()));
}

#[test]
fn shards_with_class_folders_need_no_list_of_all_samples() {
    let node = Node::new(sorted);
    for key in node.bucket.keys() {
        let mut archive = tar::Builder::new(Vec::new());
        for sample in files_in(&node.bucket.get(&key).unwrap()).chunks(2) {
            let [(name, image), (_, label)] = sample else {
                panic!("each image has a label")
            };
            let name = format!("./photos/class-{}/{name}", char::from(label[0]));
            append(&mut archive, &name, image).unwrap();
        }
        node.bucket.put(&key, archive.into_inner().unwrap());
    }
    let (dataset, files) = node.open(100);
    assert!(locked(&files.streamed.as_ref().unwrap().layouts).is_empty());
    let listed = files.open(&node.spec(100).data.unwrap(), None, None);
    assert_eq!(
        observe(&node, &dataset),
        observe(&node, &listed.unwrap().train)
    );
    assert_eq!(dataset.class_names()[3], "class-3");
}

#[test]
fn unreadable_table_gives_no_fingerprint() {
    let node = Node::new(sorted);
    let (dataset, _) = node.open(100);
    std::fs::remove_dir_all(node.folder.path().join("unpacked")).unwrap();
    let error = dataset.index_hash().unwrap_err().to_string();
    assert!(error.contains("s3://data/train-"), "{error}");
}

#[test]
fn listing_ignores_the_files_that_an_earlier_list_does_not_name() {
    for is_streamed in [true, false] {
        let mut node = Node::new(mixed);
        node.data_keys = json!({"stream": is_streamed});
        let list = |source: &DataSource| {
            let folder = TempDir::new().unwrap();
            let store = Store::new(folder.path().into(), None);
            let listed = source.list(
                None,
                Delivery::InPlace,
                &store,
                &Stamps::default(),
                &Arc::default(),
            );
            listed.map(|listed| listed.list)
        };
        let mut source = node.source();
        let earlier = list(&source).unwrap();
        let id = earlier.id();
        node.bucket.put("train-new.tar", b"half an upload".into());
        assert!(list(&source).is_err());
        source.ignore_files_added_since(earlier);
        assert_eq!(list(&source).unwrap().id(), id);
    }
}
