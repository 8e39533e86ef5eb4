//! Checks that user-defined (exported) networks train like the built-in ones.

use convoy_common::spec::Freeze;

use super::*;

/// Writes a network for the images of [`data`] to a temporary folder.
fn custom_network() -> (tempfile::TempDir, ModelSpec) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("net.graph");
    convoy_network::example::write(&path, [1, 12, 12], 4).unwrap();
    (folder, ModelSpec::from_file(path, 4))
}

#[test]
fn two_custom_network_members_match_one_member_and_each_other() {
    let (_folder, model) = custom_network();
    check_two_members(&model, LEARNING_RATE, 2 * plan().steps());
}

#[test]
fn state_is_restored_only_if_constants_match() {
    let (_folder, model) = custom_network();
    let spec = |shape| trainer_spec(model.clone(), shape, sgd(LEARNING_RATE), SEED);
    let trained = train(spec, 1, plan().steps()).remove(0).0;
    let shape = ImageShape {
        channels: 1,
        height: 12,
        width: 12,
    };
    let mut other = Trainer::new(spec(shape)).unwrap();
    assert_ne!(other.state_digest(), trained.digest());
    other.restore(&trained).unwrap();
    assert_eq!(other.snapshot().unwrap(), trained);
    assert_eq!(other.state_digest(), trained.digest());
    let mut foreign = trained;
    let mut tensors = foreign.tensors.iter_mut();
    tensors
        .find(|tensor| tensor.name == "model.order")
        .unwrap()
        .bytes[0] ^= 1;
    let error = other.restore(&foreign).unwrap_err().to_string();
    assert!(error.contains("model.order in the saved state"), "{error}");
}

#[test]
fn backbone_can_be_frozen() {
    let (_folder, model) = custom_network();
    let model = ModelSpec {
        freeze: Freeze::Backbone,
        ..model
    };
    let spec = |shape| trainer_spec(model.clone(), shape, sgd(LEARNING_RATE), SEED);
    let before = train(spec, 1, 0).remove(0).0;
    let after = train(spec, 1, plan().steps()).remove(0).0;
    for (before, after) in before.tensors.iter().zip(&after.tensors) {
        let name = before.name.as_str();
        if name.starts_with("model.") && !name.ends_with("num_batches_tracked") {
            assert_eq!(before != after, name.starts_with("model.fc."), "{name}");
        }
    }
}

#[test]
fn custom_loss_replaces_the_default_and_conflicts_with_a_spec_loss() {
    let images = [1, 12, 12];
    let (folder, model) = custom_network();
    let path = folder.path().join("loss.graph");
    let mut description = convoy_network::example::description(images, 4);
    description["loss"] = serde_json::json!({
        "inputs": [null, null],
        "calls": [["aten::cross_entropy_loss", {"at": 0}, {"at": 1}, null, 2, -100, {"float": "0.0"}]],
        "output": 2,
    });
    convoy_network::example::write_with_description(&path, &description.to_string(), 1, 4).unwrap();
    let with_custom_loss = ModelSpec::from_file(path, 4);
    let default_loss = crate::LossFunction::CrossEntropy {
        label_smoothing: 0.0,
    };
    let train = |model: &ModelSpec| {
        let spec = |shape| TrainerSpec {
            loss: default_loss,
            ..trainer_spec(model.clone(), shape, sgd(LEARNING_RATE), SEED)
        };
        train(spec, 1, plan().steps()).remove(0)
    };
    assert!(
        train(&with_custom_loss) == train(&model),
        "it is the same function"
    );
    let shape = ImageShape {
        channels: images[0],
        height: images[1],
        width: images[2],
    };
    let smoothed = trainer_spec(with_custom_loss, shape, sgd(LEARNING_RATE), SEED);
    let error = Trainer::new(smoothed).err().unwrap().to_string();
    assert!(error.contains("has a loss of its own"), "{error}");
}

#[test]
fn custom_metrics_are_independent_of_micro_batch_size_and_earlier_steps() {
    let (_folder, model) = custom_network();
    let folder = tempfile::tempdir().unwrap();
    let data = data(folder.path());
    let mut trainer = trainer_for_model(model, data.1.train.shape(), LEARNING_RATE);
    assert_eq!(trainer.metric_names(), ["error", "confidence", "f1"]);
    let first = evaluate(&mut trainer, &data, 7);
    let owned = owned_shards(DATA_SHARDS, 1, Rank(0));
    let mut source = batches(&data.0, &data.1, &owned, 1);
    let state = trainer.snapshot().unwrap();
    let batch = plan().batch(0);
    trainer
        .step(tag(0), owned.len(), batch.end - batch.start, &mut source)
        .unwrap();
    trainer.restore(&state).unwrap();
    let second = evaluate(&mut trainer, &data, 50);
    let error_rate = 1.0 - first.correct as f64 / first.samples as f64;
    assert!((first.metrics[0] - error_rate).abs() < 1e-9, "{first:?}");
    assert!((0.25..1.0).contains(&first.metrics[1]), "{first:?}");
    for (a, b) in first.metrics.iter().zip(&second.metrics) {
        assert!((a - b).abs() < 1e-5, "{first:?}, {second:?}");
    }
}

#[test]
fn grad_cam_highlights_the_only_bright_pixel() {
    let (_folder, model) = custom_network();
    let model = crate::model::build(
        &model,
        ImageShape {
            channels: 1,
            height: 12,
            width: 12,
        },
        SEED,
    )
    .unwrap();
    let mut pixels = [0.0_f32; 144];
    pixels[3 * 12 + 8] = 5.0;
    let heat = model
        .explain(&tch::Tensor::from_slice(&pixels).view([1, 1, 12, 12]))
        .unwrap()
        .unwrap();
    assert!(heat.contains(&1.0));
    for (index, heat) in heat.into_iter().enumerate() {
        let is_near = (2..=4).contains(&(index / 12)) && (7..=9).contains(&(index % 12));
        assert!(is_near || heat == 0.0, "{index}: {heat}");
    }
}
