//! Makes the synthetic job of a scenario depend on a mock bucket, so that an outage affects it.

use std::collections::BTreeMap;

use convoy_common::order::SplitMix64;
use convoy_data::synthetic::tiff;
use convoy_stores::mock::MockBucket;
use serde_json::{Value, json};

/// The training images are several times as large as a node's cache, so the job keeps fetching.
const TRAIN_IMAGES: u32 = 1_200;
const STORED_SIDE_PX: u16 = 32;
const CACHE_MB: u32 = 1;

const TEST_IMAGES: u32 = 50;
const CLASSES: u32 = 10;
const TRAINED_SIDE_PX: u32 = 12;
const SEED: u64 = 7;

/// Uploads random images. Returns a spec that streams them, and uploads its checkpoints.
pub(super) fn move_into_bucket(spec_json: &str, bucket: &MockBucket) -> anyhow::Result<String> {
    let mut random = SplitMix64::new(SEED);
    let side = STORED_SIDE_PX;
    for (split, images) in [("train", TRAIN_IMAGES), ("test", TEST_IMAGES)] {
        for image in 0..images {
            let pixels = Vec::from_iter((0..3 * side * side).map(|_| random.draw() as u8));
            let key = format!("{split}/class-{}/{image}.tif", image % CLASSES);
            bucket.put(&key, tiff((side, side), &pixels, &[]));
        }
    }
    let mut spec: Value = serde_json::from_str(spec_json)?;
    spec["data"] = json!({
        "format": "images",
        "train": "s3://chaos/train",
        "test": "s3://chaos/test",
        "image_size": TRAINED_SIDE_PX,
        "stream": true,
        "cache_mb": CACHE_MB,
    });
    spec["checkpoints"]["bucket"] = json!("s3://chaos/runs");
    // These take precedence over the nodes' own variables, so no real store is asked.
    spec["env"] = json!(BTreeMap::from_iter(bucket.variables()));
    Ok(spec.to_string())
}
