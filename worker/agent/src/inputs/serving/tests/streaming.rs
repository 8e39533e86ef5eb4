//! Tests of staging and indexing streamed data.

use std::collections::BTreeMap;

use convoy_common::inputs::{InputOrders, JobInputOrder};
use convoy_inputs::{EntryKind, FileList, entry_name};
use convoy_stores::mock::{MockBucket, Outage};

use super::*;

/// Has three images.
const PARQUET_HEX: &str = include_str!("../../../../../data/testdata/images.hex");

fn bucket() -> MockBucket {
    let digits = Vec::from_iter(PARQUET_HEX.chars().filter_map(|digit| digit.to_digit(16)));
    let bytes = digits.chunks(2).map(|pair| (16 * pair[0] + pair[1]) as u8);
    let bucket = MockBucket::start();
    bucket.put("rows.parquet", bytes.collect());
    bucket
}

fn streamed(node: &Node, address: &str) -> Value {
    let mut spec = node.spec("open");
    spec["data"] = json!({
        "format": "images", "train": address, "test": address, "image_size": 16, "stream": true,
    });
    spec
}

fn address(bucket: &MockBucket) -> String {
    format!("{}/data/rows.parquet", bucket.url())
}

#[tokio::test]
async fn workers_share_a_cache_that_ends_with_the_last() {
    let (node, bucket) = (Node::new(), bucket());
    let spec = streamed(&node, &address(&bucket));
    let first = node.stage(&spec, false).await.unwrap();
    let later = node.stage(&spec, false).await.unwrap();
    assert_eq!(first.environment, later.environment);
    let socket = PathBuf::from(&first.environment.last().unwrap().1);
    drop(first);
    assert!(socket.exists());
    drop(later);
    while socket.exists() {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn pinning_waits_for_an_unavailable_store_and_says_so() {
    let (node, bucket) = (Node::new(), bucket());
    let spec = streamed(&node, &address(&bucket));
    bucket.set_outage(Some(Outage::Unavailable));
    let end_outage = async {
        while !format!("{:?}", node.service.inputs.staging()).contains("waiting for the store") {
            tokio::task::yield_now().await;
        }
        bucket.set_outage(None);
    };
    tokio::join!(node.stage(&spec, false), end_outage)
        .0
        .unwrap();
}

#[tokio::test]
async fn members_stream_only_listed_addresses_and_no_uploaded_list() {
    let (node, bucket) = (Node::new(), bucket());
    let mut spec = streamed(&node, &address(&bucket));
    let error = node.stage(&spec, true).await.unwrap_err();
    assert!(error.contains("member_folders"), "{error}");
    spec["inputs"] = json!({"data": Digest([1; 32])});
    let error = node.stage(&spec, true).await.unwrap_err();
    assert!(error.contains("may not upload"), "{error}");
    // Only checked, so that nothing is sent even if the check were wrong.
    let on_hub = streamed(&node, "hf://datasets/lab/photos").to_string();
    let on_hub = JobSpec::from_json(&on_hub).unwrap();
    let confinement = &node.service.inputs.context.confinement;
    assert!(confinement.check_input(&on_hub, InputKind::Data).is_err());
}

#[tokio::test]
async fn peer_scans_only_what_the_spec_may_stream() {
    let (node, bucket) = (Node::new(), bucket());
    let (own, other) = (address(&bucket), format!("{}/other", bucket.url()));
    let spec = streamed(&node, &own);
    for (trust, address, name, expected) in [
        (Trust::Full, &own, "rows.parquet", "Ok("),
        (Trust::Confined, &own, "rows.parquet", "member_folders"),
        (
            Trust::Full,
            &other,
            "rows.parquet",
            "not part of the job's streamed data",
        ),
        (Trust::Full, &own, "../rows.parquet", "not a relative path"),
    ] {
        let message = v1::IndexRequest {
            spec_json: trust.mark(&spec).unwrap(),
            address: address.clone(),
            name: name.to_owned(),
            bytes: bucket.get("rows.parquet").map(|bytes| bytes.len() as u64),
            ..Default::default()
        };
        let parts = node.service.index(Request::new(message)).await.unwrap();
        let parts: Result<Vec<_>, _> = parts.into_inner().collect().await;
        assert!(format!("{parts:?}").contains(expected), "{parts:?}");
    }
}

#[tokio::test]
async fn expired_keys_fail_a_first_start_and_only_delay_a_job_that_has_trained() {
    let bucket = bucket();
    let with_list = Node::new();
    let mut spec = streamed(&with_list, "s3://data/rows.parquet");
    spec["env"] = Value::from_iter(bucket.variables());
    let id = with_list.survey(&spec, Trust::Full).await.unwrap();
    let pins = [(InputKind::Data, Digest::try_from(&id[..]).unwrap())];
    for node in [with_list, Node::new()] {
        let inputs = &node.service.inputs;
        let send_order = |has_trained| {
            let order = JobInputOrder {
                pins: pins.into(),
                all_nodes_reported: true,
                has_trained,
                ..JobInputOrder::default()
            };
            inputs.apply_orders(InputOrders {
                jobs: [("toy-1".to_owned().try_into().unwrap(), order)].into(),
                ..InputOrders::default()
            });
        };
        bucket.set_outage(Some(Outage::ExpiredToken));
        send_order(false);
        node.stage(&spec, false).await.unwrap_err();
        send_order(true);
        let renew_keys = async {
            while !format!("{:?}", inputs.staging()).contains("ExpiredToken") {
                tokio::task::yield_now().await;
            }
            bucket.set_outage(None);
            std::future::pending().await
        };
        let staged = tokio::select! {
            staged = node.stage(&spec, false) => staged,
            never = renew_keys => never,
        };
        staged.unwrap();
    }
}

/// Stores a copy of the list `id` whose tables of objects name `name` instead of `original`.
fn list_with_other_object(node: &Node, id: Digest, original: &str, name: &str) -> Digest {
    let (store, progress) = (node.service.inputs.store(), Progress::default());
    let list = store.list(&id).unwrap().unwrap();
    let mut entries = BTreeMap::new();
    for (_, entry) in list.entries() {
        let mut kind = entry.kind;
        if entry.name.starts_with("objects-1") {
            let table = store.object_path(&kind.content().unwrap().digest);
            let table = fs::read_to_string(table).unwrap().replace(original, name);
            let file = tempfile::NamedTempFile::new_in(node.root.path()).unwrap();
            fs::write(&file, table).unwrap();
            node.upload(file.path(), "table");
            kind = EntryKind::Stored(store.hash_file(file.path(), "", &progress).unwrap());
        }
        entries.insert(entry_name(entry.name), kind);
    }
    let list = FileList::new(list.origin(), &entries).unwrap();
    let claim = store.claim(list.id()).unwrap();
    let missing = claim.reserve(&list, &list.stored_indexes(), &progress);
    assert!(missing.unwrap().is_empty());
    claim.mark_complete().unwrap();
    list.id()
}

#[tokio::test]
async fn inherited_list_of_a_member_names_only_objects_that_its_address_leads_to() {
    let bucket = bucket();
    for name in ["rows-0.parquet", "rows-1.parquet", "secret.parquet"] {
        bucket.put(name, bucket.get("rows.parquet").unwrap());
    }
    let address = format!("{}/data/rows-{{0..1}}.parquet", bucket.url());
    let node = Node::opening(&address);
    let spec = streamed(&node, &address);
    let genuine = node.survey(&spec, Trust::Confined).await.unwrap();
    let genuine = Digest::try_from(&genuine[..]).unwrap();
    let edited = list_with_other_object(&node, genuine, "rows-1.parquet", "secret.parquet");
    let pin = |id| {
        let order = JobInputOrder {
            pins: [(InputKind::Data, id)].into(),
            all_nodes_reported: true,
            has_trained: true,
            ..JobInputOrder::default()
        };
        node.service.inputs.apply_orders(InputOrders {
            jobs: [("toy-1".to_owned().try_into().unwrap(), order)].into(),
            ..InputOrders::default()
        });
    };
    pin(edited);
    let error = node.stage(&spec, true).await.unwrap_err();
    assert!(error.contains("secret.parquet"), "{error}");
    assert!(error.contains("member_folders"), "{error}");
    pin(genuine);
    node.stage(&spec, true).await.unwrap();
}
