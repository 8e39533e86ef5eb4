//! Parquet files: tables of files and labels, or of labels and the images themselves, as Hugging Face has them.
//!
//! Images in them are compressed together, so that none can be read alone. They are unpacked once into a tar archive beside the file.

use std::fs::File;
use std::io::{self, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use convoy_common::spec::DataLayout;
use parquet::basic::{ConvertedType, Type};
use parquet::column::reader::ColumnReader;
use parquet::errors::ParquetError;
use parquet::file::reader::{FileReader, SerializedFileReader};
use serde_json::Value;
use tar::Builder;

use super::{Request, table, webdataset};
use crate::files;
use crate::images::error::{ImagesError, listed};
use crate::images::listing::Listing;
use crate::images::recognition::{Part, Survey};
use crate::images::samples::SampleList;
use crate::images::shards;
use crate::images::sheet::{LABELS, column_name};
use crate::images::sources::{self, Source};

/// Images that are in memory at a time.
const IMAGES_AT_A_TIME: usize = 16;
/// What people call a column of images.
const IMAGES: [&str; 6] = ["image", "img", "bytes", "image_bytes", "data", "content"];
/// Labels and names.
const VALUES_AT_A_TIME: usize = 1 << 16;

struct Table {
    path: PathBuf,
    reader: SerializedFileReader<File>,
}

pub(crate) fn recognise(survey: &Survey<'_>) -> Vec<Part> {
    survey.packed_parts(DataLayout::Parquet, &["parquet"], hold_images)
}

pub(crate) fn hold_images(tables: &[PathBuf]) -> bool {
    let first = tables.first();
    first.is_some_and(|first| is_manifest(first).is_ok_and(|lists_images| !lists_images))
}

/// All images of the files, or those that they list.
pub(crate) fn read(request: &Request<'_>) -> Result<SampleList, ImagesError> {
    let Source::Tables(tables) = sources::find(request.key, request.path)? else {
        return Err(wrong(request.path, "it names no Parquet files".to_owned()));
    };
    shards::check(request.path, &tables)?;
    let path = tables.first().cloned().unwrap_or_default();
    if is_manifest(&path)? {
        let path = &path;
        return table::read_all(&Request { path, ..*request }, &tables);
    }
    request.check_only_classes()?;
    guarded(&path, || read_trusted(request, &tables))
}

/// The reader of Parquet files is others' code, and files may be anything.
fn guarded<T>(
    path: &Path,
    read: impl FnOnce() -> Result<T, ImagesError>,
) -> Result<T, ImagesError> {
    let ended = catch_unwind(AssertUnwindSafe(read));
    ended.unwrap_or_else(|_| {
        let reason = "its reader panicked; the file is damaged";
        Err(wrong(path, reason.to_owned()))
    })
}

fn read_trusted(request: &Request<'_>, tables: &[PathBuf]) -> Result<SampleList, ImagesError> {
    let tables: Vec<Table> = tables
        .iter()
        .map(|path| Table::open(path))
        .collect::<Result<_, _>>()?;
    let Some(first) = tables.first() else {
        unreachable!("a source has files");
    };
    let named = request.spec.labels.columns.values().flatten().next();
    let wanted = named.map_or(LABELS.to_vec(), |name| vec![name.as_str()]);
    let mut labels = Vec::new();
    for table in &tables {
        labels.push(table.values(table.column(&wanted)?)?);
    }
    let mut list = request.list(request.path);
    list.class_names = first.class_names(&wanted);
    let archives: Vec<PathBuf> = tables
        .iter()
        .map(Table::unpacked)
        .collect::<Result<_, _>>()?;
    list.files = Listing::of_archives(&archives).map_err(ImagesError::io(&first.path))?;
    for ((number, archive), (table, labels)) in (0..).zip(&archives).zip(tables.iter().zip(&labels))
    {
        let mut images = Vec::new();
        webdataset::scan(archive, number, &mut images)?;
        if images.len() != labels.len() {
            let (images, labels) = (images.len(), labels.len());
            let reason =
                format!("{images} images were unpacked from {labels} rows: delete {archive:?}");
            return Err(table.wrong(reason));
        }
        list.labels.file.clone_from(&table.path);
        for (image, label) in images.iter().zip(labels) {
            list.push_class(label, request.task);
            list.files.push_packed(&image.name, 0, image.place);
        }
    }
    Ok(list)
}

/// Whether the file lists images, and holds none.
pub(crate) fn is_manifest(path: &Path) -> Result<bool, ImagesError> {
    guarded(path, || Ok(Table::open(path)?.images().is_none()))
}

/// The header and the rows of a file that lists images.
pub(crate) fn rows(path: &Path) -> Result<(Vec<String>, Vec<Value>), ImagesError> {
    guarded(path, || Table::open(path)?.rows())
}

impl Table {
    fn open(path: &Path) -> Result<Self, ImagesError> {
        let file = files::locate(path).and_then(File::open);
        let file = file.map_err(|source| ImagesError::Io {
            path: path.to_path_buf(),
            source,
        })?;
        let reader =
            SerializedFileReader::new(file).map_err(|error| wrong(path, error.to_string()))?;
        Ok(Self {
            path: path.to_path_buf(),
            reader,
        })
    }

    fn wrong(&self, reason: impl ToString) -> ImagesError {
        wrong(&self.path, reason.to_string())
    }

    /// The names of all columns, with dots where they lie within others.
    fn columns(&self) -> Vec<String> {
        let schema = self.reader.metadata().file_metadata().schema_descr();
        schema
            .columns()
            .iter()
            .map(|column| column.path().string())
            .collect()
    }

    /// The column with the bytes of images, if there is one: within another as Hugging Face has it, or by itself.
    fn images(&self) -> Option<usize> {
        let schema = self.reader.metadata().file_metadata().schema_descr();
        schema.columns().iter().position(|column| {
            let name = column.path().string();
            let are_bytes = column.physical_type() == Type::BYTE_ARRAY
                && column.converted_type() == ConvertedType::NONE;
            are_bytes && (name.ends_with(".bytes") || IMAGES.contains(&&*name.to_lowercase()))
        })
    }

    /// The first column of one of these names.
    fn column(&self, wanted: &[&str]) -> Result<usize, ImagesError> {
        let columns = self.columns();
        let mut found = wanted.iter().filter_map(|wanted| {
            let is_wanted = |name: &String| name.eq_ignore_ascii_case(wanted);
            columns.iter().position(is_wanted)
        });
        found.next().ok_or_else(|| {
            self.wrong(format!(
                "there is no column {:?}; the columns are {}",
                wanted[0],
                listed(&columns)
            ))
        })
    }

    /// Of the columns that have one value in each row.
    fn rows(&self) -> Result<(Vec<String>, Vec<Value>), ImagesError> {
        let schema = self.reader.metadata().file_metadata().schema_descr();
        let (mut header, mut rows) = (Vec::new(), Vec::new());
        for (index, written) in self.columns().into_iter().enumerate() {
            let is_other = [Type::INT96, Type::FIXED_LEN_BYTE_ARRAY]
                .contains(&schema.column(index).physical_type());
            if is_other || schema.column(index).max_rep_level() > 0 {
                continue;
            }
            let (name, cells) = (column_name(&written), self.cells(index)?);
            rows.resize(cells.len(), Value::Null);
            for (row, cell) in rows.iter_mut().zip(cells) {
                row[&name] = cell.into();
            }
            header.push(written);
        }
        Ok((header, rows))
    }

    /// What Hugging Face says that labels stand for.
    fn class_names(&self, columns: &[&str]) -> Vec<String> {
        let metadata = self.reader.metadata().file_metadata().key_value_metadata();
        let entry = metadata
            .into_iter()
            .flatten()
            .find(|entry| entry.key == "huggingface");
        let text = entry
            .and_then(|entry| entry.value.as_deref())
            .unwrap_or_default();
        let known: Value = serde_json::from_str(text).unwrap_or_default();
        let features = &known["info"]["features"];
        let names = columns
            .iter()
            .find_map(|label| features[*label]["names"].as_array());
        let names = names.into_iter().flatten().filter_map(Value::as_str);
        names.map(str::to_owned).collect()
    }

    /// The whole column as texts; none where it is null.
    fn cells(&self, column: usize) -> Result<Vec<Option<String>>, ImagesError> {
        let schema = self.reader.metadata().file_metadata().schema_descr();
        let (mut all, filled) = (Vec::new(), schema.column(column).max_def_level());
        for group in 0..self.reader.num_row_groups() {
            let group = self.reader.get_row_group(group);
            let read = group.and_then(|group| cells(group.get_column_reader(column)?, filled));
            all.extend(read.map_err(|error| self.wrong(error))?);
        }
        Ok(all)
    }

    /// The same of a column that every row must have.
    fn values(&self, column: usize) -> Result<Vec<String>, ImagesError> {
        let all = Vec::from_iter(self.cells(column)?.into_iter().flatten());
        if all.len() as i64 != self.reader.metadata().file_metadata().num_rows() {
            let name = &self.columns()[column];
            return Err(self.wrong(format!("some rows have no {name:?}")));
        }
        Ok(all)
    }

    /// The archive with the images, made anew where the file has changed since.
    fn unpacked(&self) -> Result<PathBuf, ImagesError> {
        let mut name = self.path.clone().into_os_string();
        name.push(".tar");
        let name = PathBuf::from(name);
        let archive = files::unpacked(&self.path, &name);
        let io = |source| ImagesError::Io {
            path: self.path.clone(),
            source,
        };
        let file = files::locate(&self.path).and_then(File::open).map_err(io)?;
        // Several workers may start at once. Where files can't be locked, each unpacks it.
        let _ = file.lock();
        let modified = file
            .metadata()
            .and_then(|known| known.modified())
            .map_err(io)?;
        let unpacked = archive.metadata().and_then(|known| known.modified());
        // Files that are copied may be older than what they replace.
        if !unpacked.is_ok_and(|unpacked| unpacked == modified) {
            tracing::info!(archive = %archive.display(), "images are unpacked");
            convoy_files::replace(&archive, |writer| {
                self.unpack(writer).map_err(io::Error::other)
            })?;
            let unpacked = File::options().write(true).open(&archive);
            let dated = unpacked.and_then(|file| file.set_modified(modified));
            dated.map_err(io)?;
        }
        Ok(name)
    }

    fn unpack(&self, writer: &mut dyn Write) -> Result<(), ParquetError> {
        let Some(column) = self.images() else {
            return Ok(());
        };
        let mut archive = Builder::new(writer);
        let mut number = 0;
        for group in 0..self.reader.num_row_groups() {
            let group = self.reader.get_row_group(group)?;
            let ColumnReader::ByteArrayColumnReader(mut reader) =
                group.get_column_reader(column)?
            else {
                return Err(ParquetError::General("its images are no bytes".to_owned()));
            };
            loop {
                let (mut levels, mut images) = (Vec::new(), Vec::new());
                let read =
                    reader.read_records(IMAGES_AT_A_TIME, Some(&mut levels), None, &mut images)?;
                files::advance()?;
                if read.0 == 0 {
                    break;
                }
                if images.len() < read.0 {
                    let reason = format!("one of the rows from {number} on has no image");
                    return Err(ParquetError::General(reason));
                }
                for image in &images {
                    // Whatever it is: decoders go by the bytes.
                    let name = format!("{number:08}.jpg");
                    webdataset::append(&mut archive, &name, image.data())?;
                    number += 1;
                }
            }
        }
        Ok(archive.finish()?)
    }
}

fn wrong(path: &Path, reason: String) -> ImagesError {
    ImagesError::Unusable {
        path: path.to_path_buf(),
        reason,
    }
}

/// A row has a value where its definition level is `filled`.
fn cells(reader: ColumnReader, filled: i16) -> Result<Vec<Option<String>>, ParquetError> {
    macro_rules! texts {
        ($reader:ident, $text:expr) => {{
            let mut texts = Vec::new();
            loop {
                let (mut levels, mut values) = (Vec::new(), Vec::new());
                let read =
                    $reader.read_records(VALUES_AT_A_TIME, Some(&mut levels), None, &mut values)?;
                if read.0 == 0 {
                    break Ok(texts);
                }
                levels.resize(read.0, filled);
                let mut values = values.iter().map($text);
                texts.extend(
                    levels
                        .iter()
                        .map(|level| (*level == filled).then(|| values.next())?),
                );
            }
        }};
    }
    match reader {
        ColumnReader::ByteArrayColumnReader(mut reader) => {
            texts!(reader, |value| String::from_utf8_lossy(value.data())
                .into_owned())
        }
        ColumnReader::Int64ColumnReader(mut reader) => texts!(reader, |value| value.to_string()),
        ColumnReader::Int32ColumnReader(mut reader) => texts!(reader, |value| value.to_string()),
        ColumnReader::BoolColumnReader(mut reader) => texts!(reader, |value| value.to_string()),
        ColumnReader::FloatColumnReader(mut reader) => texts!(reader, |value| value.to_string()),
        ColumnReader::DoubleColumnReader(mut reader) => texts!(reader, |value| value.to_string()),
        ColumnReader::Int96ColumnReader(_) | ColumnReader::FixedLenByteArrayColumnReader(_) => Err(
            ParquetError::General("labels and names must be texts or numbers".to_owned()),
        ),
    }
}
