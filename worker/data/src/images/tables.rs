//! Parquet files: tables of files and labels, or of labels and the images themselves, as Hugging Face has them.
//!
//! Images in them are compressed together, so that none can be read alone. They are unpacked once into a tar archive beside the file.

use std::fs::File;
use std::io::{self, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use parquet::basic::{ConvertedType, Type};
use parquet::column::reader::ColumnReader;
use parquet::errors::ParquetError;
use parquet::file::reader::{FileReader, SerializedFileReader};
use serde_json::Value;
use tar::Builder;

use super::classes::Classes;
use super::error::{ImagesError, listed};
use super::listing::{Found, Listing};
use super::manifest::{self, Row};
use super::shards;
use crate::files;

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

/// All images of these files; `known` are the classes that there may be.
pub(super) fn read(tables: &[PathBuf], known: Option<&[String]>) -> Result<Found, ImagesError> {
    let path = tables.first().cloned().unwrap_or_default();
    guarded(&path, || read_trusted(tables, known))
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

fn read_trusted(tables: &[PathBuf], known: Option<&[String]>) -> Result<Found, ImagesError> {
    let tables: Vec<Table> = tables
        .iter()
        .map(|path| Table::open(path))
        .collect::<Result<_, _>>()?;
    let Some(first) = tables.first() else {
        unreachable!("a source has files");
    };
    if first.images().is_none() {
        let rows = tables.iter().map(Table::rows);
        let rows: Vec<Vec<Row>> = rows.collect::<Result<_, _>>()?;
        let rows = rows.into_iter().flatten().collect();
        return manifest::listed_files(&first.path, rows, known);
    }
    let mut labels = Vec::new();
    for table in &tables {
        labels.push(table.values(table.column(&manifest::LABELS)?)?);
    }
    let texts = labels.iter().flatten().map(String::as_str);
    let classes = Classes::new(known, first.class_names(), texts);
    let archives: Vec<PathBuf> = tables
        .iter()
        .map(Table::unpacked)
        .collect::<Result<_, _>>()?;
    let mut files = Listing::of_archives(&archives).map_err(|source| ImagesError::Io {
        path: first.path.clone(),
        source,
    })?;
    for ((number, archive), (table, labels)) in (0..).zip(&archives).zip(tables.iter().zip(&labels))
    {
        let mut images = Vec::new();
        shards::scan(archive, number, &mut images)?;
        if images.len() != labels.len() {
            let (images, labels) = (images.len(), labels.len());
            let reason =
                format!("{images} images were unpacked from {labels} rows: delete {archive:?}");
            return Err(table.wrong(reason));
        }
        for (image, label) in images.iter().zip(labels) {
            files.push_packed(
                &image.name,
                classes.number(&table.path, label)?,
                image.place,
            );
        }
    }
    Ok(Found {
        files,
        classes: classes.into_names(),
    })
}

/// Whether the file lists images, and holds none.
pub(super) fn is_manifest(path: &Path) -> Result<bool, ImagesError> {
    guarded(path, || Ok(Table::open(path)?.images().is_none()))
}

/// The lines of a manifest.
pub(super) fn rows(path: &Path) -> Result<Vec<Row>, ImagesError> {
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

    /// As a manifest has them.
    fn rows(&self) -> Result<Vec<Row>, ImagesError> {
        let files = self.values(self.column(&manifest::FILES)?)?;
        let labels = self.values(self.column(&manifest::LABELS)?)?;
        let rows = (1..).zip(files).zip(labels);
        Ok(rows
            .map(|((line, file), label)| Row { line, file, label })
            .collect())
    }

    /// What Hugging Face says that labels stand for.
    fn class_names(&self) -> Vec<String> {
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
        let names = manifest::LABELS
            .iter()
            .find_map(|label| features[*label]["names"].as_array());
        let names = names.into_iter().flatten().filter_map(Value::as_str);
        names.map(str::to_owned).collect()
    }

    /// The whole column as texts.
    fn values(&self, column: usize) -> Result<Vec<String>, ImagesError> {
        let mut all = Vec::new();
        for group in 0..self.reader.num_row_groups() {
            let group = self.reader.get_row_group(group);
            let read = group.and_then(|group| values(group.get_column_reader(column)?));
            all.extend(read.map_err(|error| self.wrong(error))?);
        }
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
                    shards::append(&mut archive, &name, image.data())?;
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

/// Those that are there, of whatever type.
fn values(reader: ColumnReader) -> Result<Vec<String>, ParquetError> {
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
                texts.extend(values.iter().map($text));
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
        ColumnReader::BoolColumnReader(_)
        | ColumnReader::Int96ColumnReader(_)
        | ColumnReader::FloatColumnReader(_)
        | ColumnReader::DoubleColumnReader(_)
        | ColumnReader::FixedLenByteArrayColumnReader(_) => {
            let wanted = [Type::BYTE_ARRAY, Type::INT64, Type::INT32];
            Err(ParquetError::General(format!(
                "labels and names must be of the types {wanted:?}"
            )))
        }
    }
}
