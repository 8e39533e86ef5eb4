//! Formats predicted boxes as a COCO file. Labelling tools can import it, and pycocotools accepts
//! its `annotations` as results.

use convoy_common::trained::PredictedValue;
use serde_json::{Value, json};

use super::predictor::PredictionResults;

/// Builds the COCO document. Image ids follow the order of the images, and category ids follow the
/// order of the model's classes. Both start at 1.
pub(super) fn document(results: &PredictionResults) -> Value {
    let (mut images, mut annotations) = (Vec::new(), Vec::new());
    let names = &results.class_names;
    for sample in &results.samples {
        // A sample without a known image size is left out.
        let Some((width, height)) = sample.size else {
            continue;
        };
        let image_id = images.len() + 1;
        images.push(json!({ "id": image_id, "file_name": sample.file_name, "width": width, "height": height }));
        // Collect the labels of all targets. Those that have `edges` (in pixels) are boxes.
        let detections =
            sample
                .targets
                .values()
                .flat_map(|predicted_value| match predicted_value {
                    PredictedValue::Labels(detections) => detections.as_slice(),
                    PredictedValue::Text(_) | PredictedValue::Numbers(_) => &[],
                });
        for (detection, [left, top, right, bottom]) in
            detections.filter_map(|detection| Some((detection, detection.edges?)))
        {
            let (width, height) = (right - left, bottom - top);
            annotations.push(json!({
                "id": annotations.len() + 1,
                "image_id": image_id,
                "category_id": names.iter().position(|name| *name == detection.name).map(|class| class + 1),
                // COCO gives a box as its top left corner and its size.
                "bbox": ([left, top, width, height].map(|pixels| rounded(pixels, 2))),
                "area": rounded(width * height, 2),
                "iscrowd": 0,
                "score": rounded(detection.score, 6),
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
