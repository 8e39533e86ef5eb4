//! Where a table has a field, and what a row says of it.

use convoy_common::spec::{BoxFormat, LabelsSpec, RunOrder};
use convoy_common::task::{Field, FieldKind};
use serde_json::Value;

use crate::files::audit;
use crate::images::error::{ImagesError, cut, wrong};
use crate::images::layouts::{Request, is_mask, names_of, takes_only_classes};
use crate::images::recognition::names::has_label_word;
use crate::images::samples::annotation::{Annotated, Annotation};
use crate::images::samples::boxes::Unit;
use crate::images::samples::cells::Cell;
use crate::images::samples::objects::{OBJECT, Objects};
use crate::images::samples::regions::{Runs, Shape};
use crate::images::samples::rotation;
use crate::images::samples::values::{ValueReader, has_thousands, items, number, text};
use crate::images::sheet::{LABELS, Sheet, column_name, scalar};

/// Columns are named as rows have them.
pub(super) enum Column {
    /// The field is made of the image.
    None,
    One(String),
    /// The label of a classifier in a spec without a layout: exactly as it is written.
    Verbatim(String),
    /// One number, in a table whose commas may group thousands.
    Unmarked(String),
    /// A column for each of these classes, named as the header writes it.
    EachClass(Vec<String>),
    /// A column for each number.
    Numbers(Vec<String>),
    /// A row for each box, with its four numbers in one column or in four; or [`Objects`].
    Box {
        class: Option<String>,
        edges: Vec<String>,
    },
    /// A row for each region.
    Runs {
        class: Option<String>,
        runs: String,
        order: RunOrder,
    },
}

impl Column {
    pub(super) fn new(
        field: &Field,
        request: &Request<'_>,
        sheet: &Sheet,
    ) -> Result<Self, ImagesError> {
        let (task, keys) = (request.task, &request.spec.labels);
        if field.kind == FieldKind::View {
            return Ok(Self::None);
        }
        // Where a file holds its images, the column of the class may have any key.
        let any = keys
            .columns
            .values()
            .next()
            .filter(|_| sheet.types.has_images() && takes_only_classes(task));
        if let Some(written) = keys.columns.get(&field.name).or(any) {
            let names = written.iter().map(|name| sheet.column(&[name], "columns"));
            let column = Self::named(&field.kind, written, names.collect::<Result<_, _>>()?, keys);
            let reason = || {
                let (count, name) = (written.len(), &field.name);
                format!(
                    "data.labels.columns names {count} columns for {name:?}, which can't be made of so many"
                )
            };
            return column.ok_or_else(|| wrong(&sheet.path, 1, reason()));
        }
        let (mut names, classes) = (names_of(field, task), &task.class_names);
        if is_mask(&field.kind) && sheet.types.has_images() {
            names.retain(|name| {
                sheet.types.images.contains(name) || *name == column_name(&field.name)
            });
            names.extend(
                sheet
                    .types
                    .images
                    .iter()
                    .filter(|name| has_label_word(name))
                    .cloned(),
            );
        }
        let has_each_class = || {
            let mut classes = classes.iter();
            classes.all(|name| sheet.find_column(&[name]).is_some())
        };
        let is_unmarked = field.kind == FieldKind::Numbers { length: 1 }
            && keys.decimal_mark.is_none()
            && sheet.is_comma_separated();
        match sheet.column(&names, "columns") {
            Ok(name)
                if task.is_classifier
                    && !request.is_declared()
                    && sheet.types.class_names.is_empty() =>
            {
                Ok(Self::Verbatim(name))
            }
            Ok(name) if is_unmarked => Ok(Self::Unmarked(name)),
            Ok(name) => Ok(Self::One(name)),
            Err(_)
                if field.kind == FieldKind::Classes && !classes.is_empty() && has_each_class() =>
            {
                Ok(Self::EachClass(classes.clone()))
            }
            Err(error) => Err(error),
        }
    }

    fn named(
        kind: &FieldKind,
        written: &[String],
        mut names: Vec<String>,
        keys: &LabelsSpec,
    ) -> Option<Self> {
        let count = names.len();
        if matches!(kind, FieldKind::Boxes { .. }) && (count > 1 || keys.box_format.is_some()) {
            let class = matches!(count, 2 | 5).then(|| names.remove(0));
            return matches!(names.len(), 1 | 4).then_some(Self::Box {
                class,
                edges: names,
            });
        }
        if let Some(order) = keys.run_lengths.filter(|_| is_mask(kind) && count <= 2) {
            let (runs, class) = (names.pop()?, names.pop());
            return Some(Self::Runs { class, runs, order });
        }
        match (count, kind) {
            (1, _) => names.pop().map(Self::One),
            (2.., FieldKind::Class | FieldKind::Classes) => Some(Self::EachClass(written.to_vec())),
            (2.., FieldKind::Numbers { .. }) => Some(Self::Numbers(names)),
            _ => None,
        }
    }

    /// Of a field in one column.
    pub(super) fn name(&self) -> Option<&String> {
        if let Self::One(name) | Self::Verbatim(name) | Self::Unmarked(name) = self {
            return Some(name);
        }
        None
    }

    /// All columns that it reads, that of the class first.
    pub(super) fn names(&self) -> Vec<String> {
        match self {
            Self::None => Vec::new(),
            Self::One(name) | Self::Verbatim(name) | Self::Unmarked(name) => vec![name.clone()],
            Self::EachClass(all) | Self::Numbers(all) => {
                all.iter().map(|name| column_name(name)).collect()
            }
            Self::Box { class, edges } => class.iter().chain(edges).cloned().collect(),
            Self::Runs { class, runs, .. } => class.iter().chain([runs]).cloned().collect(),
        }
    }

    pub(super) fn class_names(&self) -> Option<&[String]> {
        if let Self::EachClass(names) = self {
            return Some(names);
        }
        None
    }

    pub(super) fn has_row_for_each_object(&self) -> bool {
        matches!(self, Self::Box { .. } | Self::Runs { .. })
    }

    pub(super) fn cell(
        &self,
        row: &Value,
        kind: &FieldKind,
        is_input: bool,
        reader: &mut ValueReader<'_>,
    ) -> Result<Cell, String> {
        let cell = match self {
            Self::None => return Ok(Cell::Missing),
            Self::Verbatim(name) => Cell::Class(reader.labels.add(&verbatim(row, name)?)),
            Self::One(name)
                if row[name].is_null() && is_input && matches!(kind, FieldKind::Text { .. }) =>
            {
                reader.cell(&"".into(), kind)?
            }
            Self::One(name) => reader.cell(&row[name], kind)?,
            Self::Unmarked(name) => {
                check_thousands(&row[name])?;
                reader.cell(&row[name], kind)?
            }
            Self::EachClass(names) if *kind == FieldKind::Class => one_hot(row, names, reader)?,
            Self::EachClass(names) => {
                let mark = |name: &String| (name.clone(), row[column_name(name)].clone());
                reader.cell(&names.iter().map(mark).collect(), kind)?
            }
            Self::Numbers(names) => {
                reader.cell(&names.iter().map(|name| row[name].clone()).collect(), kind)?
            }
            Self::Box { class, edges } => {
                let classes = class.as_ref().map_or(&Value::Null, |class| &row[class]);
                let listed = Objects::new(&row[&edges[0]], classes);
                // Angles within the objects are reported with them.
                if listed
                    .as_ref()
                    .is_none_or(|own| rotation::angle_key(&own.0).is_none())
                {
                    rotation::check(row, &reader.labels.file);
                }
                if let Some(listed) = listed {
                    return reader.listed(&listed, kind);
                }
                let edges = box_edges(row, edges, reader.spec)?;
                let object = edges.map(|edges| move |label| Annotated::from_box(label, edges));
                objects(row, class.as_deref(), object, kind, reader)?
            }
            Self::Runs { class, runs, order } => {
                let shape = run_lengths(&row[runs], *order)?;
                let object = shape.map(|shape| |label| Annotated::from_shape(label, shape));
                objects(row, class.as_deref(), object, kind, reader)?
            }
        };
        check_whole(&cell, kind, is_input).map(|()| cell)
    }
}

pub(crate) fn check_whole(cell: &Cell, kind: &FieldKind, is_input: bool) -> Result<(), String> {
    let is_needed = *kind != FieldKind::View && (is_input || *kind == FieldKind::Image);
    if is_needed && matches!(cell, Cell::Missing) {
        return Err("it is missing, and inputs and images are needed for every sample".to_owned());
    }
    match is_needed && cell.has_gaps() {
        true => Err("a part of it is missing, and inputs are needed whole".to_owned()),
        false => Ok(()),
    }
}

fn verbatim(row: &Value, column: &str) -> Result<String, String> {
    if let Some(label) = scalar(&row[column]) {
        return Ok(label);
    }
    let other = LABELS.iter().find_map(|name| scalar(&row[*name]));
    let reason = "there is no label; with data.layout = \"table\", such rows are left out";
    audit::refuse(reason)?;
    Ok(other.ok_or(reason)?)
}

fn check_thousands(value: &Value) -> Result<(), String> {
    match value.as_str().filter(|text| has_thousands(text)) {
        Some(text) => audit::refuse(format!(
            "the comma in {} may group thousands or begin a fraction; set data.labels.decimal_mark to \"point\" or \"comma\"",
            cut(text)
        )),
        None => Ok(()),
    }
}

fn one_hot(row: &Value, names: &[String], reader: &mut ValueReader<'_>) -> Result<Cell, String> {
    let mut marked = Vec::new();
    for name in names {
        match number(&row[column_name(name)], None)? {
            1.0 => marked.push(name),
            mark if mark == 0.0 || mark.is_nan() => {}
            mark => return Err(format!("the class {} has {mark}; write 1 or 0", cut(name))),
        }
    }
    match marked[..] {
        [] => Ok(Cell::Missing),
        [name] => Ok(Cell::Class(reader.labels.add(name))),
        [first, second, ..] => Err(format!(
            "it marks both {} and {}; for several classes of an image, use a network with a target of the kind \"classes\"",
            cut(first),
            cut(second)
        )),
    }
}

/// The cell of a row with one object, or none.
fn objects(
    row: &Value,
    class: Option<&str>,
    object: Option<impl FnOnce(u32) -> Annotated>,
    kind: &FieldKind,
    reader: &mut ValueReader<'_>,
) -> Result<Cell, String> {
    let mut objects = Vec::new();
    if let Some(object) = object {
        objects.push(object(match class {
            Some(class) if row[class].is_null() => return Err("there is no class".to_owned()),
            Some(class) => reader.label(&row[class])?,
            None => reader.labels.add(OBJECT),
        }));
    }
    let unit = match reader.spec.normalized_boxes && !is_mask(kind) {
        true => Unit::Shares,
        false => Unit::Pixels([0.0; 2]),
    };
    Annotation::new(unit, objects).cell(kind, &reader.labels.file)
}

/// The numbers in one column or in four; none if all are missing.
pub(super) fn box_numbers(row: &Value, columns: &[String]) -> Result<Option<[f64; 4]>, String> {
    let cells = match columns {
        [one] if row[one].is_null() => Vec::new(),
        [one] => items(&row[one], &['|', ';', ',', ' '])?,
        all => all.iter().map(|name| row[name].clone()).collect(),
    };
    let numbers = cells.iter().map(|cell| number(cell, None));
    let numbers: Vec<f64> = numbers.collect::<Result<_, _>>()?;
    if numbers.iter().all(|number| number.is_nan()) {
        return Ok(None);
    }
    let present = numbers.iter().filter(|number| !number.is_nan()).count();
    let whole = numbers.try_into().ok().filter(|_| present == 4);
    let reason = || format!("a box has 4 numbers, and this one {present}");
    whole.map(Some).ok_or_else(reason)
}

fn box_edges(
    row: &Value,
    columns: &[String],
    keys: &LabelsSpec,
) -> Result<Option<[f64; 4]>, String> {
    let format: BoxFormat = keys.box_format.unwrap_or_default();
    Ok(box_numbers(row, columns)?.map(|numbers| format.edges(numbers)))
}

/// None for an image without the region.
pub(super) fn run_lengths(value: &Value, order: RunOrder) -> Result<Option<Shape>, String> {
    let text = if value.is_null() {
        String::new()
    } else {
        text(value)?
    };
    let text = text.trim_matches(['[', ']', ' ']);
    if ["", "-1", "nan"].contains(&&*text.to_lowercase()) {
        return Ok(None);
    }
    let words = text.split([' ', ',']).filter(|word| !word.is_empty());
    let numbers: Option<Vec<u32>> = words.map(|word| word.parse().ok()).collect();
    let run = |[start, length]: &[u32; 2]| Some([start.checked_sub(1)?, *length]);
    let runs = numbers.and_then(|numbers| match numbers.as_chunks() {
        (pairs, []) => pairs.iter().map(run).collect(),
        _ => None,
    });
    let reason = || {
        let form = "run lengths are pairs of a first pixel, counted from 1, and a length";
        format!("{} is no mask; {form}", cut(text))
    };
    Ok(Some(Shape::Runs(Box::new(Runs {
        runs: runs.ok_or_else(reason)?,
        window: None,
        is_by_rows: order == RunOrder::Rows,
    }))))
}
