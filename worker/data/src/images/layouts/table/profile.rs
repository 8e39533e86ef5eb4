//! What the columns of a table look like, by rows that are spread over all of it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use convoy_common::spec::{BoxFormat, RunOrder};
use serde_json::Value;

use super::columns::{box_numbers, run_lengths};
use super::splits::SPLIT_WORDS;
use crate::images::error::ImagesError;
use crate::images::folders::is_image;
use crate::images::layouts::parquet::ColumnTypes;
use crate::images::lookup::parent;
use crate::images::recognition::names::{Role, has_label_word, words};
use crate::images::recognition::{LabelKind, Spread, Survey};
use crate::images::samples::objects::{CLASS_KEYS, Objects};
use crate::images::samples::values::{is_mark, number, text};
use crate::images::sheet::{FILES, Sheet, column_name, scalar};

/// By which a column is tried as that of the images.
const NAMES_TRIED: usize = 50;
/// Columns that are tried; one for each class may follow.
pub(super) const COLUMNS_TRIED: usize = 64;
/// A column with more values names no splits.
const MAX_SUBSETS: usize = 8;
/// A column with one of these words in its name describes the row, not the image.
const BOOKKEEPING: [&str; 17] = [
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

#[derive(Default)]
pub(super) struct Profile {
    pub(super) path: PathBuf,
    /// As they are written.
    pub(super) header: Vec<String>,
    pub(super) has_header: bool,
    pub(super) is_comma_separated: bool,
    pub(super) rows: Vec<Value>,
    pub(super) all_rows: usize,
    pub(super) types: ColumnTypes,
    /// The files, if they hold their images.
    pub(super) shards: Vec<PathBuf>,
}

impl Profile {
    /// `path` is from the root of the survey.
    pub(super) fn read(survey: &Survey<'_>, path: &Path) -> Result<Self, ImagesError> {
        let file = survey.root.join(path);
        let mut sheet = Sheet::open(&file, true)?;
        let is_file = |name: &String| {
            let is_id = !name.bytes().all(|byte| byte.is_ascii_alphabetic()) && name.len() > 2;
            is_image(Path::new(name)) || (is_id && !survey.index().matches(name).is_empty())
        };
        let has_header = !sheet.header.iter().take(2).any(is_file);
        if !has_header {
            sheet = Sheet::open(&file, false)?;
        }
        let mut rows = Spread::default();
        sheet.each_row(&mut |_, row| {
            rows.offer(|| row.clone());
            Ok(())
        })?;
        Ok(Self {
            path: path.to_path_buf(),
            is_comma_separated: sheet.is_comma_separated(),
            header: sheet.header,
            has_header,
            all_rows: rows.offered,
            rows: rows.items,
            ..Self::default()
        })
    }

    /// Of Parquet files that `path` names together. They may be sorted by class or split.
    pub(super) fn read_shards(
        survey: &Survey<'_>,
        path: &Path,
        shards: &[PathBuf],
    ) -> Result<Self, ImagesError> {
        let (mut table, mut rows) = (Self::default(), Spread::default());
        for shard in shards {
            let sheet = Sheet::open(&survey.root.join(shard), true)?;
            sheet.each_row(&mut |_, row| {
                rows.offer(|| row.clone());
                Ok(())
            })?;
            if table.header.is_empty() {
                (table.header, table.types) = (sheet.header, sheet.types);
            }
        }
        Ok(Self {
            path: path.to_path_buf(),
            has_header: true,
            all_rows: rows.offered,
            rows: rows.items,
            shards: shards.to_vec(),
            ..table
        })
    }

    /// What the type of a column says that it holds.
    pub(super) fn label_kind(&self, column: &str) -> Option<LabelKind> {
        let name = column_name(column);
        let has_names = self.types.class_names.contains_key(&name);
        let is_of_classes = has_names || CLASS_KEYS.contains(&&*name) || name == "tags";
        let has_objects = |cell: &Value| {
            (name.contains("box") || !cell[0].is_array())
                && Objects::new(cell, &Value::Null).is_some()
        };
        if self.types.images.contains(&name) {
            Some(LabelKind::Masks)
        } else if self.cells(column).any(has_objects) {
            Some(LabelKind::Boxes)
        } else if self.all(column, |cell| cell.is_array() || cell.is_object()) {
            is_of_classes.then_some(LabelKind::SeveralClasses)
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
        let written = |cell: &Value| text(cell).unwrap_or_else(|_| cell.to_string());
        self.cells(column).map(written).collect()
    }

    /// Whether it has cells, and all of them are so.
    pub(super) fn all(&self, column: &str, is_so: impl Fn(&Value) -> bool) -> bool {
        let mut cells = self.cells(column).peekable();
        cells.peek().is_some() && cells.all(is_so)
    }

    pub(super) fn is_numeric(&self, column: &str) -> bool {
        self.all(column, |cell| number(cell, None).is_ok())
    }

    /// The first of these that it has and fills, as it is written.
    pub(super) fn find<S: AsRef<str>>(&self, names: &[S]) -> Option<&String> {
        names.iter().find_map(|name| {
            let mut header = self.header.iter();
            let column = header.find(|own| column_name(own) == column_name(name.as_ref()));
            column.filter(|column| self.cells(column).next().is_some())
        })
    }

    /// The column that names the most images of the survey.
    pub(super) fn image_column(&self, survey: &Survey<'_>) -> Option<&String> {
        if self.types.has_images() {
            return self.types.photos(&survey.choices.columns);
        }
        let scored = self
            .header
            .iter()
            .take(COLUMNS_TRIED)
            .rev()
            .filter_map(|column| {
                let step = self.rows.len().div_ceil(NAMES_TRIED).max(1);
                let names = self.cells(column).step_by(step).filter_map(scalar);
                let names = Vec::from_iter(names);
                let found = survey.locate(&names, parent(&self.path), None)?.files;
                let different = BTreeSet::from_iter(&found).len();
                let is_usual = FILES.contains(&&*column_name(column));
                let has_extensions = names.iter().all(|name| is_image(Path::new(name)));
                let is_sure = (is_usual || has_extensions) && !has_label_word(column);
                let usual_rank = FILES
                    .iter()
                    .rev()
                    .position(|name| *name == column_name(column));
                // Row numbers name the images 0.jpg, 1.jpg and so on just as well as their ids do.
                let has = |wanted: &[&str]| {
                    words(column)
                        .iter()
                        .any(|word| wanted.iter().any(|one| word.starts_with(one)))
                };
                let is_row_number = column.is_empty() || has(&["unnamed", "index", "idx", "row"]);
                let is_named = has(&["im", "file", "photo", "pic"]);
                let share = (4 * different).div_ceil(names.len().max(1));
                Some((
                    (
                        is_sure,
                        share,
                        !is_row_number,
                        is_named,
                        usual_rank,
                        has(&["id"]),
                        different,
                    ),
                    column,
                ))
            });
        scored
            .max_by_key(|(score, _)| *score)
            .map(|(_, column)| column)
    }

    /// The column that says which split a row is in, and its subset for each role.
    pub(super) fn split_column(&self) -> Option<(&String, Vec<(String, Role)>)> {
        self.header.iter().take(COLUMNS_TRIED).find_map(|column| {
            let values = self.distinct(column);
            if values.len() > MAX_SUBSETS || values.iter().any(|one| is_image(Path::new(one))) {
                return None;
            }
            let of_marks = Role::from_name(column).filter(|_| self.all(column, is_mark));
            let of_marks = of_marks.filter(|_| words(column).len() > 1 || self.header.len() <= 3);
            let names = self.types.class_names.get(&column_name(column));
            let name_of = |value: &str| names?.get(value.parse::<usize>().ok()?);
            let role = |value: &String| match of_marks {
                Some(role) if number(&value.as_str().into(), None) == Ok(1.0) => Some(role),
                Some(Role::Train) => Some(Role::Test),
                Some(_) => Some(Role::Train),
                None => Role::from_name(name_of(value).unwrap_or(value)),
            };
            let mut roles =
                Vec::from_iter(values.iter().filter_map(|v| Some((v.clone(), role(v)?))));
            let are_most = values.len() <= 2 * roles.len();
            roles.sort_by_key(|(value, role)| (*role, value.to_lowercase()));
            roles.dedup_by(|(a, _), (b, _)| a.eq_ignore_ascii_case(b));
            let joined = |same: &[(String, Role)]| {
                let spellings = Vec::from_iter(same.iter().map(|(value, _)| value.as_str()));
                (spellings.join("|"), same[0].1)
            };
            let roles = Vec::from_iter(roles.chunk_by(|a, b| a.1 == b.1).map(joined));
            let trains = roles.iter().filter(|(_, role)| role.is_training()).count();
            (trains > 0 && trains < roles.len() && are_most).then_some((column, roles))
        })
    }

    /// Columns that may hold a target, beside those that are `taken`.
    pub(super) fn free_columns(&self, taken: &[String]) -> Vec<&String> {
        let is_free = |column: &&String| {
            let is_bookkeeping = words(column)
                .iter()
                .any(|word| BOOKKEEPING.contains(&&**word));
            let is_class_name = self.all(column, is_mark) && !column_name(column).contains("fold");
            (!is_bookkeeping || is_class_name)
                && !column.is_empty()
                && !SPLIT_WORDS.contains(&&*column_name(column))
                && !taken.contains(column)
        };
        self.header.iter().filter(is_free).collect()
    }

    /// The columns of a box, and what its numbers are.
    pub(super) fn box_columns(&self) -> Option<(Vec<String>, BoxFormat)> {
        let plain = |name: &str| {
            let name = column_name(name).replace(['_', '.'], "");
            let own = ["bbox", "box", "roi"]
                .iter()
                .find_map(|word| name.strip_prefix(word));
            let name = own
                .unwrap_or(&name)
                .replace("width", "w")
                .replace("height", "h");
            (name, own.is_some())
        };
        let find = |wanted: &str| {
            let named = self.header.iter().filter(|own| plain(own).0 == wanted);
            // `width` may be that of the image, if there is a `w` too.
            let best = named.max_by_key(|own| (plain(own).1, std::cmp::Reverse(own.len())));
            best.filter(|column| self.is_numeric(column)).cloned()
        };
        let in_four = BOX_COLUMNS.iter().find_map(|(names, format)| {
            let columns: Option<Vec<String>> = names.iter().map(|name| find(name)).collect();
            Some((columns?, *format))
        });
        in_four.or_else(|| {
            let column = self
                .find(&["bbox", "box", "bounding_box"])
                .map(|one| vec![one.clone()]);
            // Without a header, the only four numbers in a row.
            let numbers = self
                .header
                .iter()
                .filter(|one| !self.has_header && self.is_numeric(one));
            let numbers = Some(Vec::from_iter(numbers.cloned())).filter(|all| all.len() == 4);
            let columns = column.or(numbers)?;
            let format = self.box_format(&columns)?;
            Some((columns, format))
        })
    }

    /// What the numbers of these columns look like; a few boxes may fit both.
    pub(super) fn box_format(&self, columns: &[String]) -> Option<BoxFormat> {
        let are_corners = self
            .boxes(columns)?
            .iter()
            .all(|[x, y, a, b]| a > x && b > y);
        Some(if are_corners {
            BoxFormat::Xyxy
        } else {
            BoxFormat::Xywh
        })
    }

    /// None if these columns hold no boxes.
    pub(super) fn boxes(&self, columns: &[String]) -> Option<Vec<[f64; 4]>> {
        let names = Vec::from_iter(columns.iter().map(|column| column_name(column)));
        let boxes = self
            .rows
            .iter()
            .filter_map(|row| box_numbers(row, &names).transpose());
        boxes.collect::<Result<_, _>>().ok()
    }

    /// The column with run lengths.
    pub(super) fn runs_column(&self) -> Option<&String> {
        self.header.iter().take(COLUMNS_TRIED).find(|column| {
            let is_long = |cell: &Value| {
                cell.as_str()
                    .is_some_and(|text| text.split(' ').count() > 4)
            };
            let is_named = words(column)
                .iter()
                .any(|word| ["rle", "encoded"].contains(&&**word));
            self.all(column, |cell| run_lengths(cell, RunOrder::Columns).is_ok())
                && (is_named || self.cells(column).any(is_long))
        })
    }
}
