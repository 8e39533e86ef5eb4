//! Scenes in the formats of labelling tools, and folders as archives.

use std::io::Write;
use std::path::Path;

use flate2::write::DeflateEncoder;
use flate2::{Compression, Crc};
use serde_json::{Value, json};

use super::{HEIGHT, Scene, Set, WIDTH};
use crate::images::folders::all_files;

fn corners([_, x, y, width, height]: [u32; 5]) -> [[u32; 2]; 4] {
    [
        [x, y],
        [x + width, y],
        [x + width, y + height],
        [x, y + height],
    ]
}

fn shares([x, y]: [u32; 2]) -> [f64; 2] {
    [
        f64::from(x) / f64::from(WIDTH),
        f64::from(y) / f64::from(HEIGHT),
    ]
}

/// Pairs of a first pixel, from 0, and a length, column by column.
fn runs([_, x, y, width, height]: [u32; 5]) -> impl Iterator<Item = [u32; 2]> {
    (x..x + width).map(move |column| [column * HEIGHT + y, height])
}

pub(super) fn kaggle_runs(object: [u32; 5]) -> String {
    let pairs = runs(object).map(|[start, length]| format!("{} {length}", start + 1));
    Vec::from_iter(pairs).join(" ")
}

/// How COCO has the outline of an object.
pub(super) type Outline = fn([u32; 5]) -> Value;
pub(super) const POLYGON: Outline = |object| json!([corners(object).concat()]);
pub(super) const RUNS: Outline = |object| {
    let (mut counts, mut end) = (Vec::new(), 0);
    for [start, length] in runs(object) {
        counts.extend([start - end, length]);
        end = start + length;
    }
    counts.push(WIDTH * HEIGHT - end);
    json!({"size": [HEIGHT, WIDTH], "counts": counts})
};

impl Set<'_> {
    pub(super) fn yolo(&self, scene: &Scene) -> String {
        self.lines(scene, |_, [class, x, y, width, height]| {
            let ([left, top], [across, down]) = (shares([x, y]), shares([width, height]));
            format!(
                "{class} {} {} {across} {down}",
                left + across / 2.0,
                top + down / 2.0
            )
        })
    }

    pub(super) fn yolo_polygons(&self, scene: &Scene) -> String {
        self.lines(scene, |_, object| {
            let points = corners(object).map(shares).map(|[x, y]| format!("{x} {y}"));
            format!("{} {}", object[0], points.join(" "))
        })
    }

    pub(super) fn yaml(&self, name: &str, splits: &str) {
        let splits = splits
            .replace("{train}", self.splits[0])
            .replace("{val}", self.splits[1]);
        self.put(name, format!("{splits}\nnames: {}\n", json!(self.names)));
    }

    pub(super) fn voc(&self, scene: &Scene) -> String {
        let objects = self.lines(scene, |name, [_, x, y, width, height]| {
            let (right, bottom) = (x + width, y + height);
            format!("<object><name>{name}</name><bndbox><xmin>{x}</xmin><ymin>{y}</ymin><xmax>{right}</xmax><ymax>{bottom}</ymax></bndbox></object>")
        });
        format!("<annotation>{objects}</annotation>")
    }

    pub(super) fn labelme(&self, scene: &Scene) -> String {
        let shape = |object: &[u32; 5]| match object[0] % 2 {
            0 => {
                json!({"label": self.name(object), "shape_type": "polygon", "points": corners(*object)})
            }
            _ => {
                json!({"label": self.name(object), "shape_type": "rectangle", "points": [corners(*object)[2], corners(*object)[0]]})
            }
        };
        let shapes = Vec::from_iter(scene.objects.iter().map(shape));
        json!({"shapes": shapes, "flags": {}, "imageWidth": WIDTH, "imageHeight": HEIGHT})
            .to_string()
    }

    pub(super) fn coco(&self, file_name: &str, outline: Outline) -> Value {
        let (mut images, mut objects) = (Vec::new(), Vec::new());
        for (id, scene) in self.scenes.iter().enumerate() {
            images.push(json!({"id": id, "file_name": self.fill(file_name, scene), "width": WIDTH, "height": HEIGHT}));
            objects.extend(scene.objects.iter().map(|object| {
                json!({"image_id": id, "category_id": object[0] + 1, "bbox": object[1..], "segmentation": outline(*object)})
            }));
        }
        let category = |(id, name)| json!({"id": id, "name": name, "supercategory": "fruit"});
        let categories = Vec::from_iter((1..).zip(&self.names).map(category));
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
        let image = |scene: &Scene| {
            let shapes = self.lines(scene, shape);
            let shapes = if element == "tag" {
                shapes.lines().next().unwrap()
            } else {
                &shapes
            };
            self.fill(&format!(r#"<image name="{{i}}.png" subset="{{s}}" width="{WIDTH}" height="{HEIGHT}">{shapes}</image>"#), scene)
        };
        let labels = self
            .names
            .iter()
            .map(|name| format!("<label><name>{name}</name></label>"));
        let (labels, images) = (
            String::from_iter(labels),
            String::from_iter(self.scenes.iter().map(image)),
        );
        format!(
            "<annotations><meta><job><labels>{labels}</labels></job></meta>{images}</annotations>"
        )
    }

    /// The values of its regions: of the kind `rectangle` or `polygon`.
    pub(super) fn studio_regions(&self, scene: &Scene, kind: &str) -> Vec<Value> {
        let per_cent = |point| shares(point).map(|share| 100.0 * share);
        let region = |object @ [_, x, y, width, height]: &[u32; 5]| {
            let ([x, y], [width, height]) = (per_cent([*x, *y]), per_cent([*width, *height]));
            let mut value = match kind {
                "polygon" => json!({"points": corners(*object).map(per_cent)}),
                _ => json!({"x": x, "y": y, "width": width, "height": height}),
            };
            value[format!("{kind}labels")] = json!([self.name(object)]);
            (value["original_width"], value["original_height"]) = (WIDTH.into(), HEIGHT.into());
            value
        };
        scene.objects.iter().map(region).collect()
    }

    /// `kind` may also be `choices`.
    pub(super) fn label_studio(&self, kind: &str) -> String {
        let task = |scene: &Scene| {
            let values = match kind {
                "choices" => vec![json!({"choices": [self.names[scene.class()]]})],
                _ => self.studio_regions(scene, kind),
            };
            let result =
                |value| json!({"original_width": WIDTH, "original_height": HEIGHT, "value": value});
            let results = Vec::from_iter(values.into_iter().map(result));
            let image = self.fill("/data/upload/3/0a1b2c3d-{i}.png", scene);
            json!({"data": {"image": image}, "annotations": [{"result": results}]})
        };
        Value::from_iter(self.scenes.iter().map(task)).to_string()
    }
}

/// The name and content of each file below a folder.
fn members(folder: &Path) -> impl Iterator<Item = (String, Vec<u8>)> {
    let member = |name: std::path::PathBuf| {
        let content = std::fs::read(folder.join(&name)).unwrap();
        (name.to_str().unwrap().to_owned(), content)
    };
    all_files(folder).unwrap().into_iter().map(member)
}

pub(super) fn tar(folder: &Path) -> Vec<u8> {
    let mut archive = tar::Builder::new(Vec::new());
    for (name, content) in members(folder) {
        crate::images::layouts::webdataset::append(&mut archive, &name, &content).unwrap();
    }
    archive.into_inner().unwrap()
}

/// With Deflate, and names in UTF-8 that are not marked so, as macOS writes it.
pub(super) fn zip(folder: &Path) -> Vec<u8> {
    let (mut archive, mut directory, mut count) = (Vec::new(), Vec::new(), 0_u16);
    let number = |value: usize| u32::try_from(value).unwrap().to_le_bytes();
    for (name, content) in members(folder) {
        let (mut crc, mut deflate) = (
            Crc::new(),
            DeflateEncoder::new(Vec::new(), Compression::fast()),
        );
        crc.update(&content);
        deflate.write_all(&content).unwrap();
        let stored = deflate.finish().unwrap();
        let lengths = [crc.sum() as usize, stored.len(), content.len(), name.len()].map(number);
        let header = [&[20, 0, 0, 0, 8, 0, 0, 0, 33, 0], lengths.as_flattened()].concat();
        let offset = number(archive.len());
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
        archive.extend([b"PK\x03\x04", &*header, name.as_bytes(), &stored].concat());
        count += 1;
    }
    let (counts, sizes) = (
        [count; 2].map(u16::to_le_bytes),
        [directory.len(), archive.len()].map(number),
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
