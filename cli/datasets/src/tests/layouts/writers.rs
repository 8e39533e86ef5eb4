//! Helpers for the layout tests: serialise examples in the formats of labelling tools, and pack
//! folders into archives. An object is `[class, x, y, width, height]`.

use std::io::Write;
use std::path::Path;

use convoy_data::images::folders::all_files;
use flate2::write::DeflateEncoder;
use flate2::{Compression, Crc};
use serde_json::{Value, json};

use super::{Example, Files, HEIGHT, TestDataset, WIDTH};

fn corners([_, x, y, width, height]: [u32; 5]) -> [[u32; 2]; 4] {
    [
        [x, y],
        [x + width, y],
        [x + width, y + height],
        [x, y + height],
    ]
}

fn normalise([x, y]: [u32; 2]) -> [f64; 2] {
    [
        f64::from(x) / f64::from(WIDTH),
        f64::from(y) / f64::from(HEIGHT),
    ]
}

/// The 0-based start and the length of each run, in column-major order.
fn runs([_, x, y, width, height]: [u32; 5]) -> impl Iterator<Item = [u32; 2]> {
    (x..x + width).map(move |column| [column * HEIGHT + y, height])
}

pub(super) fn kaggle_runs(object: [u32; 5]) -> String {
    let pairs = runs(object).map(|[start, length]| format!("{} {length}", start + 1));
    Vec::from_iter(pairs).join(" ")
}

/// Encodes an object as COCO's `segmentation` value.
pub(super) type OutlineEncoder = fn([u32; 5]) -> Value;
pub(super) const POLYGON: OutlineEncoder = |object| json!([corners(object).concat()]);
pub(super) const RUNS: OutlineEncoder = |object| {
    let (mut counts, mut end) = (Vec::new(), 0);
    for [start, length] in runs(object) {
        counts.extend([start - end, length]);
        end = start + length;
    }
    counts.push(WIDTH * HEIGHT - end);
    json!({"size": [HEIGHT, WIDTH], "counts": counts})
};

impl TestDataset<'_> {
    pub(super) fn yolo(&self, example: &Example) -> String {
        self.object_lines(example, |_, [class, x, y, width, height]| {
            let ([left, top], [w, h]) = (normalise([x, y]), normalise([width, height]));
            format!("{class} {} {} {w} {h}", left + w / 2.0, top + h / 2.0)
        })
    }

    pub(super) fn yolo_polygons(&self, example: &Example) -> String {
        self.object_lines(example, |_, object| {
            let points = corners(object)
                .map(normalise)
                .map(|[x, y]| format!("{x} {y}"));
            format!("{} {}", object[0], points.join(" "))
        })
    }

    pub(super) fn write_yaml(&self, name: &str, splits: &str) {
        let splits = splits
            .replace("{train}", self.split_names[0])
            .replace("{val}", self.split_names[1]);
        self.write(
            name,
            format!("{splits}\nnames: {}\n", json!(self.class_names)),
        );
    }

    pub(super) fn voc(&self, example: &Example) -> String {
        let objects = self.object_lines(example, |name, [_, x, y, width, height]| {
            let (right, bottom) = (x + width, y + height);
            format!("<object><name>{name}</name><bndbox><xmin>{x}</xmin><ymin>{y}</ymin><xmax>{right}</xmax><ymax>{bottom}</ymax></bndbox></object>")
        });
        format!("<annotation>{objects}</annotation>")
    }

    pub(super) fn labelme(&self, example: &Example) -> String {
        let shape = |object: &[u32; 5]| match object[0] % 2 {
            0 => {
                json!({"label": self.class_name(object), "shape_type": "polygon", "points": corners(*object)})
            }
            _ => {
                json!({"label": self.class_name(object), "shape_type": "rectangle", "points": [corners(*object)[2], corners(*object)[0]]})
            }
        };
        let shapes = Vec::from_iter(example.objects.iter().map(shape));
        json!({"shapes": shapes, "flags": {}, "imageWidth": WIDTH, "imageHeight": HEIGHT})
            .to_string()
    }

    pub(super) fn coco(&self, file_name: &str, outline: OutlineEncoder) -> Value {
        let (mut images, mut objects) = (Vec::new(), Vec::new());
        for (id, example) in self.examples.iter().enumerate() {
            images.push(json!({"id": id, "file_name": self.expand(file_name, example), "width": WIDTH, "height": HEIGHT}));
            objects.extend(example.objects.iter().map(|object| {
                json!({"image_id": id, "category_id": object[0] + 1, "bbox": object[1..], "segmentation": outline(*object)})
            }));
        }
        let category = |(id, name)| json!({"id": id, "name": name, "supercategory": "fruit"});
        let categories = Vec::from_iter((1..).zip(&self.class_names).map(category));
        json!({"images": images, "annotations": objects, "categories": categories})
    }

    /// `element` is `box`, `polygon`, `mask` or `tag`.
    pub(super) fn cvat(&self, element: &str) -> String {
        let shape = |name: &str, object @ [_, x, y, width, height]: [u32; 5]| {
            let points = corners(object).map(|[x, y]| format!("{x},{y}")).join(";");
            let attributes = match element {
                "box" => format!(
                    r#"xtl="{x}" ytl="{y}" xbr="{}" ybr="{}""#,
                    x + width,
                    y + height
                ),
                "mask" => format!(
                    r#"rle="0, {}" left="{x}" top="{y}" width="{width}" height="{height}""#,
                    width * height
                ),
                _ => format!(r#"points="{points}""#),
            };
            format!(r#"<{element} label="{name}" {attributes}/>"#)
        };
        let image = |example: &Example| {
            let shapes = self.object_lines(example, shape);
            let shapes = if element == "tag" {
                shapes.lines().next().unwrap()
            } else {
                &shapes
            };
            self.expand(&format!(r#"<image name="{{i}}.png" subset="{{s}}" width="{WIDTH}" height="{HEIGHT}">{shapes}</image>"#), example)
        };
        let labels = self
            .class_names
            .iter()
            .map(|name| format!("<label><name>{name}</name></label>"));
        let (labels, images) = (
            String::from_iter(labels),
            String::from_iter(self.examples.iter().map(image)),
        );
        format!(
            "<annotations><meta><job><labels>{labels}</labels></job></meta>{images}</annotations>"
        )
    }

    /// The example's Label Studio regions. `kind` is `rectangle` or `polygon`.
    pub(super) fn studio_regions(&self, example: &Example, kind: &str) -> Vec<Value> {
        let per_cent = |point| normalise(point).map(|fraction| 100.0 * fraction);
        let region = |object @ [_, x, y, width, height]: &[u32; 5]| {
            let ([x, y], [width, height]) = (per_cent([*x, *y]), per_cent([*width, *height]));
            let mut value = match kind {
                "polygon" => json!({"points": corners(*object).map(per_cent)}),
                _ => json!({"x": x, "y": y, "width": width, "height": height}),
            };
            value[format!("{kind}labels")] = json!([self.class_name(object)]);
            (value["original_width"], value["original_height"]) = (WIDTH.into(), HEIGHT.into());
            value
        };
        example.objects.iter().map(region).collect()
    }

    /// `kind` is `rectangle`, `polygon` or `choices`.
    pub(super) fn label_studio(&self, kind: &str) -> String {
        let task = |example: &Example| {
            let values = match kind {
                "choices" => vec![json!({"choices": [self.class_names[example.class()]]})],
                _ => self.studio_regions(example, kind),
            };
            let result =
                |value| json!({"original_width": WIDTH, "original_height": HEIGHT, "value": value});
            let results = Vec::from_iter(values.into_iter().map(result));
            let image = self.expand("/data/upload/3/0a1b2c3d-{i}.png", example);
            json!({"data": {"image": image}, "annotations": [{"result": results}]})
        };
        Value::from_iter(self.examples.iter().map(task)).to_string()
    }
}

/// The name and content of each file below a folder.
fn folder_files(folder: &Path) -> impl Iterator<Item = (String, Vec<u8>)> {
    let entry = |name: std::path::PathBuf| {
        let content = std::fs::read(folder.join(&name)).unwrap();
        (name.to_str().unwrap().to_owned(), content)
    };
    all_files(&Files::default(), folder)
        .unwrap()
        .into_iter()
        .map(entry)
}

pub(super) fn tar(folder: &Path) -> Vec<u8> {
    let mut archive = tar::Builder::new(Vec::new());
    for (name, content) in folder_files(folder) {
        convoy_data::images::layouts::webdataset::append(&mut archive, &name, &content).unwrap();
    }
    archive.into_inner().unwrap()
}

/// Writes a zip as macOS does: Deflate, with UTF-8 names but without the UTF-8 flag.
pub(super) fn zip(folder: &Path) -> Vec<u8> {
    let (mut archive, mut directory, mut count) = (Vec::new(), Vec::new(), 0_u16);
    let le_bytes = |value: usize| u32::try_from(value).unwrap().to_le_bytes();
    for (name, content) in folder_files(folder) {
        let (mut crc, mut deflate) = (
            Crc::new(),
            DeflateEncoder::new(Vec::new(), Compression::fast()),
        );
        crc.update(&content);
        deflate.write_all(&content).unwrap();
        let compressed = deflate.finish().unwrap();
        let lengths = [
            crc.sum() as usize,
            compressed.len(),
            content.len(),
            name.len(),
        ]
        .map(le_bytes);
        let header = [&[20, 0, 0, 0, 8, 0, 0, 0, 33, 0], lengths.as_flattened()].concat();
        let offset = le_bytes(archive.len());
        directory.extend(
            [
                b"PK\x01\x02\x14\0",
                &*header,
                &[0; 10],
                &offset,
                name.as_bytes(),
            ]
            .concat(),
        );
        archive.extend([b"PK\x03\x04", &*header, name.as_bytes(), &compressed].concat());
        count += 1;
    }
    let (counts, sizes) = (
        [count; 2].map(u16::to_le_bytes),
        [directory.len(), archive.len()].map(le_bytes),
    );
    [
        &archive,
        &directory,
        &b"PK\x05\x06\0\0\0\0"[..],
        counts.as_flattened(),
        sizes.as_flattened(),
        &[0, 0],
    ]
    .concat()
}
