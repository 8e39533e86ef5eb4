//! Predicted boxes as a COCO file: labelling tools import it, and its `annotations` are results
//! for pycocotools.

use convoy_common::trained::PredictedValue;
use serde_json::{Value, json};

use super::predictor::Results;

/// Ids count from 1, in the order of the images and of the model's classes.
pub(super) fn document(results: &Results) -> Value {
    let (mut images, mut annotations) = (Vec::new(), Vec::new());
    let names = &results.class_names;
    for sample in &results.samples {
        let Some((width, height)) = sample.size else {
            continue;
        };
        let image_id = images.len() + 1;
        images.push(json!({ "id": image_id, "file_name": sample.file_name, "width": width, "height": height }));
        let found = sample.targets.values().flat_map(|answer| match answer {
            PredictedValue::Labels(found) => found.as_slice(),
            PredictedValue::Text(_) | PredictedValue::Numbers(_) => &[],
        });
        for (one, [left, top, right, bottom]) in found.filter_map(|one| Some((one, one.edges?))) {
            let (width, height) = (right - left, bottom - top);
            annotations.push(json!({
                "id": annotations.len() + 1,
                "image_id": image_id,
                "category_id": names.iter().position(|name| *name == one.name).map(|class| class + 1),
                "bbox": ([left, top, width, height].map(|pixels| rounded(pixels, 2))),
                "area": rounded(width * height, 2),
                "iscrowd": 0,
                "score": rounded(one.score, 6),
            }));
        }
    }
    let category = |(id, name)| json!({ "id": id, "name": name });
    json!({
        "info": { "description": "predictions of a model" },
        "images": images,
        "categories": Vec::from_iter((1_usize..).zip(names).map(category)),
        "annotations": annotations,
    })
}

fn rounded(value: f64, decimals: i32) -> f64 {
    let scale = 10_f64.powi(decimals);
    (value * scale).round() / scale
}
