//! Samples rows from across a table and infers what its columns hold: image names, splits, boxes or
//! masks. Used for layout recognition.

mod read;
mod splits;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use convoy_common::spec::{BoxFormat, RunOrder};
use convoy_data::images::folders::is_image;
use convoy_data::images::layouts::parquet::ColumnTypes;
use convoy_data::images::layouts::table::MAX_COLUMNS_INSPECTED;
use convoy_data::images::layouts::table::geometry::{box_numbers, parse_run_lengths};
use convoy_data::images::layouts::table::splits::SPLIT_WORDS;
use convoy_data::images::lookup::parent;
use convoy_data::images::names::{has_label_word, split_words};
use convoy_data::images::samples::objects::{CLASS_KEYS, ObjectList};
use convoy_data::images::samples::values::{cell_text, is_binary_flag, parse_number};
use convoy_data::images::sheet::{FILE_COLUMNS, LABEL_COLUMNS, column_name, scalar};
use serde_json::Value;

use crate::part::LabelKind;
use crate::survey::Survey;

/// Cells sampled to test whether a column names images.
const MAX_NAMES_SAMPLED: usize = 50;
/// A column with one of these words in its name describes the row, not the image.
const METADATA_WORDS: [&str; 17] = [
    "unnamed",
    "index",
    "annotator",
    "annotation",
    "created",
    "updated",
    "lead",
    "fold",
    "kfold",
    "url",
    "license",
    "width",
    "height",
    "agreement",
    "confidence",
    "date",
    "timestamp",
];
/// Common names of the class column, in addition to [`LABEL_COLUMNS`].
pub(super) const EXTRA_LABEL_COLUMNS: [&str; 9] = [
    "labels",
    "choice",
    "class_id",
    "classid",
    "classname",
    "labelname",
    "category_id",
    "category_name",
    "cls",
];

/// Names of the four columns of a box, without `_`.
const BOX_COLUMNS: [([&str; 4], BoxFormat); 14] = [
    (["xmin", "ymin", "xmax", "ymax"], BoxFormat::Xyxy),
    (["x1", "y1", "x2", "y2"], BoxFormat::Xyxy),
    (["x0", "y0", "x1", "y1"], BoxFormat::Xyxy),
    (["minx", "miny", "maxx", "maxy"], BoxFormat::Xyxy),
    (["left", "top", "right", "bottom"], BoxFormat::Xyxy),
    (["xtl", "ytl", "xbr", "ybr"], BoxFormat::Xyxy),
    (["xcenter", "ycenter", "w", "h"], BoxFormat::Cxcywh),
    (["centerx", "centery", "w", "h"], BoxFormat::Cxcywh),
    (["cx", "cy", "w", "h"], BoxFormat::Cxcywh),
    (["xc", "yc", "w", "h"], BoxFormat::Cxcywh),
    (["x", "y", "w", "h"], BoxFormat::Xywh),
    (["xmin", "ymin", "w", "h"], BoxFormat::Xywh),
    (["x1", "y1", "w", "h"], BoxFormat::Xywh),
    (["left", "top", "w", "h"], BoxFormat::Xywh),
];

/// The header, column types and sampled rows of one table.
#[derive(Default)]
pub(super) struct TableProfile {
    pub(super) path: PathBuf,
    /// Column names as spelled in the file.
    pub(super) header: Vec<String>,
    pub(super) has_header: bool,
    pub(super) is_comma_separated: bool,
    /// A sample of the rows.
    pub(super) rows: Vec<Value>,
    pub(super) total_rows: usize,
    pub(super) types: ColumnTypes,
    /// The Parquet files, if the images are embedded or the table is partitioned.
    pub(super) shards: Vec<PathBuf>,
    /// The folder that the paths of embedded images are relative to.
    pub(super) base: PathBuf,
    /// The texts that mark missing values (such as `NA`) in each column, by normalised column name.
    /// In `rows`, these texts are replaced with null.
    pub(super) markers: BTreeMap<String, BTreeSet<String>>,
    /// The normalised names of the leading columns that have a value in any row of the table.
    pub(super) filled_columns: BTreeSet<String>,
}

impl TableProfile {
    /// The kind of label that the column's type implies.
    pub(super) fn label_kind(&self, column: &str) -> Option<LabelKind> {
        let name = column_name(column);
        let has_names = self.types.class_names.contains_key(&name);
        let holds_classes = has_names || CLASS_KEYS.contains(&&*name) || name == "tags";
        // A bare list of lists counts as boxes only if the column's name says so.
        let has_objects = |cell: &Value| {
            (name.contains("box") || !cell[0].is_array())
                && ObjectList::new(cell, &Value::Null).is_some()
        };
        // An image column that is used as a label holds masks.
        if self.types.images.contains(&name) {
            Some(LabelKind::Masks)
        } else if self.cells(column).any(has_objects) {
            Some(LabelKind::Boxes)
        } else if self.all_cells(column, |cell| cell.is_array() || cell.is_object()) {
            holds_classes.then_some(LabelKind::SeveralClasses)
        } else {
            has_names.then_some(LabelKind::Class)
        }
    }

    /// The cells of a column that are not empty.
    pub(super) fn cells(&self, column: &str) -> impl Iterator<Item = &Value> {
        let name = column_name(column);
        let cells = self.rows.iter().map(move |row| &row[&name]);
        cells.filter(|cell| !cell.is_null())
    }

    pub(super) fn distinct(&self, column: &str) -> BTreeSet<String> {
        let to_text = |cell: &Value| cell_text(cell).unwrap_or_else(|_| cell.to_string());
        self.cells(column).map(to_text).collect()
    }

    /// Whether the column has non-empty cells and all of them satisfy `predicate`.
    pub(super) fn all_cells(&self, column: &str, predicate: impl Fn(&Value) -> bool) -> bool {
        let mut cells = self.cells(column).peekable();
        cells.peek().is_some() && cells.all(predicate)
    }

    pub(super) fn is_numeric(&self, column: &str) -> bool {
        self.all_cells(column, |cell| parse_number(cell).is_ok())
    }

    /// Whether all cells are 1, 0, -1 for "unknown", or empty.
    pub(super) fn has_only_flags(&self, column: &str) -> bool {
        self.all_cells(column, |cell| {
            is_binary_flag(cell) || parse_number(cell) == Ok(-1.0)
        })
    }

    /// Finds the first of `names` that is a column without a value in any row.
    pub(super) fn find_empty<S: AsRef<str>>(&self, names: &[S]) -> Option<&String> {
        names.iter().find_map(|name| {
            let name = column_name(name.as_ref());
            let column = self
                .leading_columns()
                .find(|column| column_name(column) == name);
            column.filter(|_| !self.filled_columns.contains(&name))
        })
    }

    /// Finds the first of `names` that is a non-empty column, and returns its spelling in the
    /// header.
    pub(super) fn find<S: AsRef<str>>(&self, names: &[S]) -> Option<&String> {
        names.iter().find_map(|name| {
            let mut header = self.header.iter();
            let column =
                header.find(|candidate| column_name(candidate) == column_name(name.as_ref()));
            column.filter(|column| self.cells(column).next().is_some())
        })
    }

    /// The column with a common name for classes.
    pub(super) fn label_column(&self) -> Option<&String> {
        self.find(&LABEL_COLUMNS)
            .or(self.find(&EXTRA_LABEL_COLUMNS))
    }

    /// The first columns, which are the only ones inspected. In a very wide table, the remaining
    /// columns are usually one flag per class.
    pub(super) fn leading_columns(&self) -> impl DoubleEndedIterator<Item = &String> {
        self.header.iter().take(MAX_COLUMNS_INSPECTED)
    }

    /// The column that names the images. Of those whose cells match files, the highest `score`
    /// wins: its criteria are in order of importance. Ties go to the leftmost column.
    pub(super) fn image_column(&self, survey: &Survey<'_>) -> Option<&String> {
        if self.types.has_images() {
            return self.types.input_column(&survey.choices.columns);
        }
        // Reversed, because `max_by_key` returns the last of equal scores.
        let scored = self.leading_columns().rev().filter_map(|column| {
            let step = self.rows.len().div_ceil(MAX_NAMES_SAMPLED).max(1);
            let names = self.cells(column).step_by(step).filter_map(scalar);
            let names = Vec::from_iter(names);
            let files = survey.locate(&names, parent(&self.path), None)?.files;
            let distinct_count = BTreeSet::from_iter(&files).len();
            let is_usual = FILE_COLUMNS.contains(&&*column_name(column));
            let has_extensions = names.iter().all(|name| is_image(Path::new(name)));
            let is_confident = (is_usual || has_extensions) && !has_label_word(column);
            // Reversed, so that an earlier name in `FILE_COLUMNS` gets a higher rank.
            let mut usual_names = FILE_COLUMNS.iter().rev();
            let usual_rank = usual_names.position(|name| *name == column_name(column));
            // If images are called 0.jpg, 1.jpg and so on, row numbers match them as well as
            // the real ids do.
            let has_prefix = |prefixes: &[&str]| {
                let matches = |word: &String| prefixes.iter().any(|text| word.starts_with(text));
                split_words(column).iter().any(matches)
            };
            let is_row_number =
                column.is_empty() || has_prefix(&["unnamed", "index", "idx", "row"]);
            let has_image_word = has_prefix(&["im", "file", "photo", "pic"]);
            // The share of the names that lead to distinct files, in quarters, so that small
            // differences don't outweigh the later criteria.
            let distinct_quartile = (4 * distinct_count).div_ceil(names.len().max(1));
            let score = (
                is_confident,
                distinct_quartile,
                !is_row_number,
                has_image_word,
                usual_rank,
                has_prefix(&["id"]),
                distinct_count,
            );
            Some((score, column))
        });
        let (_, best) = scored.max_by_key(|(score, _)| *score)?;
        Some(best)
    }

    /// Columns that may hold a target, excluding `used_columns`.
    pub(super) fn free_columns(&self, used_columns: &[String]) -> Vec<&String> {
        let is_free = |column: &&String| {
            let words = split_words(column);
            let is_metadata = words.iter().any(|word| METADATA_WORDS.contains(&&**word));
            // A column of 0/1 flags is a class even if it is called `date` or `license_plate`.
            let is_class_name =
                self.all_cells(column, is_binary_flag) && !column_name(column).contains("fold");
            (!is_metadata || is_class_name)
                && !column.is_empty()
                && !SPLIT_WORDS.contains(&&*column_name(column))
                && !used_columns.contains(column)
        };
        self.header.iter().filter(is_free).collect()
    }

    /// Finds the columns with box coordinates, and their format.
    pub(super) fn box_columns(&self) -> Option<(Vec<String>, BoxFormat)> {
        // Returns the short form of a column name, and whether it had a prefix such as `bbox`.
        let normalise = |name: &str| {
            let name = column_name(name).replace(['_', '.'], "");
            let prefixes = ["bbox", "box", "roi"];
            let unprefixed = prefixes.iter().find_map(|word| name.strip_prefix(word));
            let short = unprefixed.unwrap_or(&name).replace("width", "w");
            (short.replace("height", "h"), unprefixed.is_some())
        };
        let find = |coordinate: &str| {
            let named = self
                .header
                .iter()
                .filter(|candidate| normalise(candidate).0 == coordinate);
            // Prefer `bbox_width`, then `w`, since a plain `width` may be the image's.
            let best = named.max_by_key(|candidate| {
                (normalise(candidate).1, std::cmp::Reverse(candidate.len()))
            });
            best.filter(|column| self.is_numeric(column)).cloned()
        };
        let four_columns = BOX_COLUMNS.iter().find_map(|(names, format)| {
            let columns: Option<Vec<String>> = names.iter().map(|name| find(name)).collect();
            Some((columns?, *format))
        });
        four_columns.or_else(|| {
            let column = self
                .find(&["bbox", "box", "bounding_box"])
                .map(|text| vec![text.clone()]);
            // Without a header, use the numeric columns if there are exactly four.
            let numbers = self
                .header
                .iter()
                .filter(|text| !self.has_header && self.is_numeric(text));
            let numbers =
                Some(Vec::from_iter(numbers.cloned())).filter(|numeric| numeric.len() == 4);
            let columns = column.or(numbers)?;
            let format = self.box_format(&columns)?;
            Some((columns, format))
        })
    }

    /// Guesses `Xyxy` or `Xywh` from the values. A small sample of boxes may fit both.
    pub(super) fn box_format(&self, columns: &[String]) -> Option<BoxFormat> {
        let boxes = self.boxes(columns)?;
        let are_corners = boxes.iter().all(|[x, y, a, b]| a > x && b > y);
        Some(if are_corners {
            BoxFormat::Xyxy
        } else {
            BoxFormat::Xywh
        })
    }

    /// Returns `None` if the columns cannot be parsed as boxes.
    pub(super) fn boxes(&self, columns: &[String]) -> Option<Vec<[f64; 4]>> {
        let names = Vec::from_iter(columns.iter().map(|column| column_name(column)));
        let boxes = self
            .rows
            .iter()
            .filter_map(|row| box_numbers(row, &names).transpose());
        boxes.collect::<Result<_, _>>().ok()
    }

    /// Finds the column with run-length encoded masks.
    pub(super) fn runs_column(&self) -> Option<&String> {
        self.leading_columns().find(|column| {
            // In a column without a telling name, some cell must have more than two runs. A run is
            // two numbers.
            let is_long = |cell: &Value| {
                cell.as_str()
                    .is_some_and(|text| text.split(' ').count() > 4)
            };
            let is_rle_word = |word: &String| ["rle", "encoded"].contains(&&**word);
            let is_named = split_words(column).iter().any(is_rle_word);
            self.all_cells(column, |cell| {
                parse_run_lengths(cell, RunOrder::Columns).is_ok()
            }) && (is_named || self.cells(column).any(is_long))
        })
    }
}
