use convoy_replay::inspection::LayerSizes;

use super::*;
use crate::html::tests::assert_classes_are_styled;

fn sample(loss: f64, label: u32, prediction: Option<u32>) -> InspectedSample {
    InspectedSample {
        loss: Some(loss.into()),
        label: Some(label),
        prediction,
        ..InspectedSample::default()
    }
}

fn layer(name: &str, output: f64, gradient: Option<f64>) -> LayerSizes {
    LayerSizes {
        layer: name.to_owned(),
        activation_rms: output.into(),
        activation_largest: output.into(),
        gradient_rms: gradient.map(Number::from),
        gradient_largest: gradient.map(Number::from),
    }
}

fn page_with(samples: Vec<InspectedSample>) -> String {
    let inspection = StepInspection {
        samples,
        layers: vec![layer("conv", 1.0, None)],
        diagnosis: None,
    };
    let report = StepReport {
        job: "photos-1".to_owned().try_into().unwrap(),
        step: 8,
        from_step: 4,
        choice: Some("the worst spike".to_owned()),
        loss: 1.0,
        recorded_loss: Some(1.0),
        outcome: Outcome::Equal,
        explanation: "matches the original run".to_owned(),
        inspection: highest_loss_first(inspection),
        loaded: LoadedJob {
            train_samples: 24,
            test_samples: 0,
            index_hash: [0; 32],
            steps_per_epoch: 4,
            numerics: String::new(),
            canary: [0; 16],
            script: None,
            class_names: vec!["ant".to_owned(), "bee".to_owned()],
        },
    };
    report.html()
}

#[test]
fn wrong_predictions_are_marked_in_words_and_counted() {
    let html = page_with(vec![
        sample(0.1, 0, Some(0)),
        sample(2.0, 0, Some(1)),
        sample(1.0, 1, None),
    ]);
    assert_eq!(html.matches("✗ wrong").count(), 1);
    assert!(html.contains("loss 2.0000</b><span class=\"mark is-bad\">✗ wrong"));
    assert!(html.contains("<dt>Wrong predictions<dd>1<"));
    assert_classes_are_styled(&html);
}

#[test]
fn loss_that_is_not_finite_sorts_above_all_others() {
    let html = page_with(vec![sample(1e30, 0, None), sample(f64::NAN, 0, None)]);
    let first_key = |card: &str| card.split(',').next().unwrap().parse::<f64>().unwrap();
    let cards = html.split("class=\"sample\" data-keys=\"[").skip(1);
    assert_eq!(Vec::from_iter(cards.map(first_key)), [f64::MAX, 1e30]);
}

#[test]
fn bars_of_layers_grow_with_the_logarithm_of_their_size() {
    let layers = [0.0, 1.0, 100.0, 1000.0].map(|size| layer("conv", size, None));
    let html = layer_table::render(&layers, None);
    assert!(html.contains("outputs from 1e-1 to 1e3<"), "{html}");
    for width in [0, 25, 75, 100] {
        assert_eq!(html.matches(&format!("width: {width}%")).count(), 2);
    }
}

#[test]
fn layers_that_are_not_finite_are_marked_and_their_names_stay_text() {
    let layers = [layer("conv", 1.0, Some(f64::NAN)), layer("<i>", 1.0, None)];
    let html = layer_table::render(&layers, Some("conv"));
    assert_eq!(html.matches("is-bad\">not finite").count(), 2);
    assert!(html.contains("conv<span class=\"mark is-bad\">fails in or just after this layer"));
    assert!(html.contains("&lt;i&gt;") && !html.contains("<i>"));
}
