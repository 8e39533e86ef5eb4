//! Maps each field (input or target) of a task to table columns, and parses its value from a row.
//!
//! `data.labels.columns` lists a field's columns, such as `["class", "x", "y", "w", "h"]` for
//! boxes. A field that is not listed there uses the column with the field's own name.

use convoy_common::spec::{LabelsSpec, RunOrder};
use convoy_common::task::{Field, FieldKind, Task};
use serde_json::Value;

use super::geometry::{box_edges, parse_run_lengths};
use crate::files::Audit;
use crate::images::error::{ImagesError, line_error, quote_truncated};
use crate::images::layouts::{SplitRequest, field_aliases, is_mask, takes_only_classes};
use crate::images::names::has_label_word;
use crate::images::samples::annotation::{AnnotatedObject, Annotation};
use crate::images::samples::boxes::CoordinateUnit;
use crate::images::samples::cells::Cell;
use crate::images::samples::objects::{DEFAULT_CLASS, ObjectList};
use crate::images::samples::rotation;
use crate::images::samples::values::{ValueReader, has_thousands_separators, parse_number};
use crate::images::sheet::{LABEL_COLUMNS, Sheet, column_name, scalar};

/// The columns that hold one field. Names are normalised by [`column_name`] unless noted.
pub(super) enum FieldColumns {
    /// The field is derived from the image and needs no column.
    None,
    Single(String),
    /// A classifier's label, used exactly as written because the spec names no layout.
    Verbatim(String),
    /// One number in which a comma could be a thousands separator or a decimal mark.
    AmbiguousNumber(String),
    /// One column per class, with names spelled as in the header.
    PerClass(Vec<String>),
    /// A column for each number.
    Numbers(Vec<String>),
    /// One row per box, with its coordinates in one or four columns; or an [`ObjectList`] per row.
    Box {
        class: Option<String>,
        edges: Vec<String>,
    },
    /// One row per run-length encoded region.
    Runs {
        class: Option<String>,
        runs: String,
        order: RunOrder,
    },
}

impl FieldColumns {
    /// Finds the field's columns. Tries those in `data.labels.columns`, then one that is named like
    /// the field, and then, for a multi-label field, one column per class.
    pub(super) fn new(
        field: &Field,
        request: &SplitRequest<'_>,
        sheet: &Sheet,
    ) -> Result<Self, ImagesError> {
        let (task, labels_spec) = (request.task, &request.spec.labels);
        if field.kind == FieldKind::View {
            return Ok(Self::None);
        }
        // If the table embeds its images and the model needs only classes, the first entry of
        // `data.labels.columns` names the class column, whatever its key is.
        let first_entry = labels_spec
            .columns
            .values()
            .next()
            .filter(|_| sheet.types.has_images() && takes_only_classes(task));
        if let Some(spec_names) = labels_spec.columns.get(&field.name).or(first_entry) {
            let names = spec_names
                .iter()
                .map(|name| sheet.require_column(&[name], "columns"));
            let column = Self::from_spec_columns(
                &field.kind,
                spec_names,
                names.collect::<Result<_, _>>()?,
                labels_spec,
            );
            let reason = || {
                let (count, name) = (spec_names.len(), &field.name);
                format!(
                    "data.labels.columns lists the wrong number of columns for {name:?} (got {count})"
                )
            };
            return column.ok_or_else(|| line_error(&sheet.path, sheet.header_line(), reason()));
        }
        let (names, classes) = (column_aliases(field, task, sheet), &task.class_names);
        let has_column = |name: &String| sheet.find_column(&[name]).is_some();
        let has_each_class = || classes.iter().all(has_column);
        let is_ambiguous_number = field.kind == FieldKind::Numbers { length: 1 }
            && labels_spec.decimal_mark.is_none()
            && sheet.is_comma_separated();
        match sheet.require_column(&names, "columns") {
            Ok(name)
                if task.is_classifier
                    && !request.has_explicit_layout()
                    && sheet.types.class_names.is_empty() =>
            {
                Ok(Self::Verbatim(name))
            }
            Ok(name) if is_ambiguous_number => Ok(Self::AmbiguousNumber(name)),
            Ok(name) => Ok(Self::Single(name)),
            Err(_)
                if field.kind == FieldKind::Classes && !classes.is_empty() && has_each_class() =>
            {
                Ok(Self::PerClass(classes.clone()))
            }
            Err(error) => Err(error),
        }
    }

    /// Decides from the number of columns that the spec lists what each one holds. `names` are the
    /// normalised `spec_names`. Returns `None` if that number doesn't fit the field's kind.
    fn from_spec_columns(
        kind: &FieldKind,
        spec_names: &[String],
        mut names: Vec<String>,
        labels_spec: &LabelsSpec,
    ) -> Option<Self> {
        let count = names.len();
        if matches!(kind, FieldKind::Boxes { .. })
            && (count > 1 || labels_spec.box_format.is_some())
        {
            // The coordinates take one or four columns. One more before them is the class.
            let class = matches!(count, 2 | 5).then(|| names.remove(0));
            return matches!(names.len(), 1 | 4).then_some(Self::Box {
                class,
                edges: names,
            });
        }
        let may_be_runs = is_mask(kind) && count <= 2;
        if may_be_runs && let Some(order) = labels_spec.run_lengths {
            // The last column has the runs. One before it is the class.
            let (runs, class) = (names.pop()?, names.pop());
            return Some(Self::Runs { class, runs, order });
        }
        match (count, kind) {
            (1, _) => names.pop().map(Self::Single),
            (2.., FieldKind::Class | FieldKind::Classes) => {
                Some(Self::PerClass(spec_names.to_vec()))
            }
            (2.., FieldKind::Numbers { .. }) => Some(Self::Numbers(names)),
            _ => None,
        }
    }

    /// The column's name, if the field is a plain single column.
    pub(super) fn name(&self) -> Option<&String> {
        if let Self::Single(name) | Self::Verbatim(name) | Self::AmbiguousNumber(name) = self {
            return Some(name);
        }
        None
    }

    /// All columns that the field reads, with the class column first.
    pub(super) fn names(&self) -> Vec<String> {
        match self {
            Self::None => Vec::new(),
            Self::Single(name) | Self::Verbatim(name) | Self::AmbiguousNumber(name) => {
                vec![name.clone()]
            }
            Self::PerClass(names) | Self::Numbers(names) => {
                names.iter().map(|name| column_name(name)).collect()
            }
            Self::Box { class, edges } => class.iter().chain(edges).cloned().collect(),
            Self::Runs { class, runs, .. } => class.iter().chain([runs]).cloned().collect(),
        }
    }

    pub(super) fn class_names(&self) -> Option<&[String]> {
        if let Self::PerClass(names) = self {
            return Some(names);
        }
        None
    }

    pub(super) fn has_row_for_each_object(&self) -> bool {
        matches!(self, Self::Box { .. } | Self::Runs { .. })
    }

    /// Parses the field's value from `row`. Fails if a required value is missing.
    pub(super) fn parse_cell(
        &self,
        row: &Value,
        kind: &FieldKind,
        is_input: bool,
        reader: &mut ValueReader<'_>,
    ) -> Result<Cell, String> {
        let cell = match self {
            Self::None => return Ok(Cell::Missing),
            Self::Verbatim(name) => Cell::Class(reader.labels.add(&verbatim_label(
                &reader.files.audit,
                row,
                name,
            )?)),
            // An empty cell of a text input is the empty text, not a missing value.
            Self::Single(name)
                if row[name].is_null() && is_input && matches!(kind, FieldKind::Text { .. }) =>
            {
                reader.parse_cell(&"".into(), kind)?
            }
            Self::Single(name) => reader.parse_cell(&row[name], kind)?,
            Self::AmbiguousNumber(name) => {
                check_thousands(&reader.files.audit, &row[name])?;
                reader.parse_cell(&row[name], kind)?
            }
            Self::PerClass(names) if *kind == FieldKind::Class => {
                parse_one_hot(row, names, reader)?
            }
            Self::PerClass(names) => {
                let mark = |name: &String| (name.clone(), row[column_name(name)].clone());
                reader.parse_cell(&names.iter().map(mark).collect(), kind)?
            }
            Self::Numbers(names) => {
                reader.parse_cell(&names.iter().map(|name| row[name].clone()).collect(), kind)?
            }
            Self::Box { class, edges } => {
                let classes = class.as_ref().map_or(&Value::Null, |class| &row[class]);
                let object_list = ObjectList::new(&row[&edges[0]], classes);
                // Angles inside an object list are reported when the list is parsed.
                let list_has_angles = object_list
                    .as_ref()
                    .is_some_and(|list| rotation::angle_key(&list.0).is_some());
                if !list_has_angles {
                    rotation::check(&reader.files.audit, row, &reader.labels.file);
                }
                if let Some(object_list) = object_list {
                    return reader.parse_object_list(&object_list, kind);
                }
                let edges = box_edges(row, edges, reader.spec)?;
                // `object` builds the row's object, if it has one, once `object_cell` knows its
                // label.
                let object =
                    edges.map(|edges| move |label| AnnotatedObject::from_box(label, edges));
                object_cell(row, class.as_deref(), object, kind, reader)?
            }
            Self::Runs { class, runs, order } => {
                let shape = parse_run_lengths(&row[runs], *order)?;
                let object = shape.map(|shape| |label| AnnotatedObject::from_shape(label, shape));
                object_cell(row, class.as_deref(), object, kind, reader)?
            }
        };
        check_complete(&cell, kind, is_input).map(|()| cell)
    }
}

/// Possible names of the column of `field`. With embedded images, masks are in an image column.
fn column_aliases(field: &Field, task: &Task, sheet: &Sheet) -> Vec<String> {
    let mut names = field_aliases(field, task);
    if is_mask(&field.kind) && sheet.types.has_images() {
        names.retain(|name| sheet.types.images.contains(name) || *name == column_name(&field.name));
        names.extend(
            sheet
                .types
                .images
                .iter()
                .filter(|name| has_label_word(name))
                .cloned(),
        );
    }
    names
}

/// Fails if an input or a target image is missing, even in part. Other targets may be missing.
pub(crate) fn check_complete(cell: &Cell, kind: &FieldKind, is_input: bool) -> Result<(), String> {
    let is_needed = *kind != FieldKind::View && (is_input || *kind == FieldKind::Image);
    if is_needed && matches!(cell, Cell::Missing) {
        return Err(
            "the value is missing; model inputs and target images are required for every sample"
                .to_owned(),
        );
    }
    match is_needed && cell.has_missing_values() {
        true => Err("some values are missing, but model inputs must be complete".to_owned()),
        false => Ok(()),
    }
}

/// Reads a label exactly as written. If the cell is empty, fails in strict mode, and otherwise
/// falls back to another label column.
fn verbatim_label(audit: &Audit, row: &Value, column: &str) -> Result<String, String> {
    if let Some(label) = scalar(&row[column]) {
        return Ok(label);
    }
    let fallback = LABEL_COLUMNS.iter().find_map(|name| scalar(&row[*name]));
    let reason = "there is no label; set data.layout = \"table\" to skip unlabelled rows";
    audit.reject_if_strict(reason)?;
    Ok(fallback.ok_or(reason)?)
}

fn check_thousands(audit: &Audit, value: &Value) -> Result<(), String> {
    match value.as_str().filter(|text| has_thousands_separators(text)) {
        Some(text) => audit.reject_if_strict(format!(
            "the comma in {} could be a thousands separator or a decimal mark; set \
             data.labels.decimal_mark to \"point\" or \"comma\"",
            quote_truncated(text)
        )),
        None => Ok(()),
    }
}

fn parse_one_hot(
    row: &Value,
    names: &[String],
    reader: &mut ValueReader<'_>,
) -> Result<Cell, String> {
    let mut marked = Vec::new();
    for name in names {
        match parse_number(&row[column_name(name)])? {
            1.0 => marked.push(name),
            mark if mark == 0.0 || mark.is_nan() => {}
            mark => {
                return Err(format!(
                    "the one-hot column {} must be 0 or 1 (got {mark})",
                    quote_truncated(name)
                ));
            }
        }
    }
    match marked[..] {
        [] => Ok(Cell::Missing),
        [name] => Ok(Cell::Class(reader.labels.add(name))),
        [first, second, ..] => Err(format!(
            "the one-hot columns {} and {} are both 1; for several classes per image, use a \
             multi-label model, whose target has the kind \"classes\"",
            quote_truncated(first),
            quote_truncated(second)
        )),
    }
}

/// Builds the cell for a row that has at most one object.
fn object_cell(
    row: &Value,
    class: Option<&str>,
    object: Option<impl FnOnce(u32) -> AnnotatedObject>,
    kind: &FieldKind,
    reader: &mut ValueReader<'_>,
) -> Result<Cell, String> {
    let mut objects = Vec::new();
    if let Some(object) = object {
        objects.push(object(match class {
            Some(class) if row[class].is_null() => {
                return Err("the object has no class label".to_owned());
            }
            Some(class) => reader.intern_label(&row[class])?,
            None => reader.labels.add(DEFAULT_CLASS),
        }));
    }
    let unit = match reader.spec.normalized_boxes && !is_mask(kind) {
        true => CoordinateUnit::Normalized,
        // Zeros mean that the image's size at annotation time is unknown.
        false => CoordinateUnit::Pixels([0.0; 2]),
    };
    Annotation::new(unit, objects).to_cell(&reader.files.audit, kind, &reader.labels.file)
}
