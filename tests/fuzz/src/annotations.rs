//! Masks, boxes and the other targets beside images.

use std::fs;
use std::io::Cursor;

use convoy_common::task::Task;
use convoy_data::open_for;
use image::{GrayImage, ImageFormat};
use serde_json::json;

use crate::images::spec;

/// Each file with something right to begin with.
const FILES: [(&str, &str); 6] = [
    ("data.yaml", "nc: 2\nnames:\n  0: a\n  1: b\n"),
    ("masks/a.png", ""),
    ("labels/a.txt", "0 0.5 0.5 0.2 0.2\n"),
    (
        "labels/a.xml",
        "<annotation><object><name>a</name><bndbox><xmin>1</xmin><ymin>1</ymin><xmax>3</xmax><ymax>3</ymax></bndbox></object></annotation>",
    ),
    (
        "annotations.json",
        r#"{"images":[{"id":1,"file_name":"a.png"}],"categories":[{"id":2,"name":"a"}],"annotations":[{"image_id":1,"category_id":2,"bbox":[1,1,2,2]}]}"#,
    ),
    (
        "metadata.jsonl",
        r#"{"file_name":"images/a.png","boxes":{"bbox":[[1,1,2,2]],"category":["a"]},"tags":"a|b","text":"ab","size":[1,null]}"#,
    ),
];

fn png() -> Vec<u8> {
    let mut bytes = Cursor::new(Vec::new());
    GrayImage::new(5, 4)
        .write_to(&mut bytes, ImageFormat::Png)
        .expect("memory");
    bytes.into_inner()
}

/// The first byte says which file the others are.
pub(crate) fn annotation(bytes: &[u8]) {
    let Some((which, bytes)) = bytes.split_first() else {
        return;
    };
    let (folder, (name, _)) = (
        tempfile::tempdir().expect("a temporary folder"),
        FILES[usize::from(*which) % FILES.len()],
    );
    for (name, bytes) in [("images/a.png", &*png()), (name, bytes)] {
        let path = folder.path().join(name);
        fs::create_dir_all(path.with_file_name(""))
            .and_then(|()| fs::write(path, bytes))
            .expect("a file");
    }
    let boxes = json!({"name": "boxes", "kind": "boxes", "length": 3, "nms_iou": 0.5});
    let targets = match name {
        "masks/a.png" => json!([{"name": "mask", "kind": "mask", "ignore": 255}]),
        "metadata.jsonl" => {
            json!([boxes, {"name": "tags", "kind": "classes"}, {"name": "text", "kind": "text", "length": 4}, {"name": "size", "kind": "numbers", "length": 2}])
        }
        _ => json!([boxes]),
    };
    let task = Task {
        images: [3, 8, 8],
        classes: 3,
        targets: serde_json::from_value(targets).expect("fields"),
        ..Task::default()
    };
    match open_for(&spec(folder.path()), None, Some(&task))
        .and_then(|splits| Ok(splits.train.get(0, None)?.fields))
    {
        Ok(fields) => assert!(
            fields
                .iter()
                .map(Vec::len)
                .eq(task.fields().map(|field| task.values(&field.kind)))
        ),
        Err(error) => assert!(error.to_string().contains('/'), "it names no file: {error}"),
    }
}

pub(crate) fn annotations() -> Vec<Vec<u8>> {
    let input = |(which, (_, text)): (u8, (&str, &str))| {
        [
            vec![which],
            if text.is_empty() { png() } else { text.into() },
        ]
        .concat()
    };
    (0..).zip(FILES).map(input).collect()
}
