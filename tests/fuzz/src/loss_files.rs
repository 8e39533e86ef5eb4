//! The fuzz target for the files in which workers record their losses.

use convoy_replay::losses::{MAGIC, SampleLoss, ShardLosses, StepLosses, StepValue, read};
use prost::Message;

pub(crate) fn fuzz_loss_file(bytes: &[u8]) {
    // Compared as bytes, since a loss may be NaN.
    let encoded = |bytes: &[u8]| {
        let records = read(bytes).into_iter().flatten();
        Vec::from_iter(records.map(|record| record.encode_to_vec()))
    };
    let is_prefix = encoded(bytes).starts_with(&encoded(&bytes[..bytes.len() / 2]));
    assert!(is_prefix, "a truncated file has other records");
    for record in read(bytes).into_iter().flatten() {
        assert!(record.step > 0);
        let samples = record.shards.iter().flat_map(ShardLosses::samples);
        assert!(samples.count() <= bytes.len());
    }
}

pub(crate) fn loss_file_seeds() -> Vec<Vec<u8>> {
    let file = |label: Option<u32>| {
        let value = StepValue {
            name: "kl".to_owned(),
            value: 0.25,
        };
        let samples = [(0, 0.5), (1 << 40, f32::NAN), (7, 1e9)].map(|(sample, loss)| SampleLoss {
            sample,
            loss,
            label,
            prediction: label,
        });
        let record = |step: u64| StepLosses {
            generation: 1,
            step,
            loss: 2.3,
            is_skipped: step == 2,
            accuracy: Some(0.5),
            learning_rate: 0.1,
            values: Vec::from_iter(label.map(|_| value.clone())),
            shards: Vec::from_iter((1..step).map(|shard| ShardLosses::new(shard as u32, &samples))),
        };
        let records = (1..=3).flat_map(|step| record(step).encode_length_delimited_to_vec());
        Vec::from_iter(MAGIC.iter().copied().chain(records))
    };
    let ends_in_zeros = [file(None), vec![0; 16]].concat();
    let with_values = file(Some(300));
    vec![with_values, ends_in_zeros, MAGIC.to_vec()]
}
