//! Parquet files: tables of files and labels, or of labels and the images themselves, as Hugging Face has them.
//!
//! Images in them are compressed together, so that none can be read alone. They are unpacked once into a tar archive beside the file.

mod card;
mod rows;
mod schema;

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use convoy_common::spec::DataLayout;
use parquet::column::reader::ColumnReader;
use parquet::errors::ParquetError;
use parquet::file::reader::{FileReader, SerializedFileReader};
use serde_json::Value;
use tar::Builder;

use super::{Request, table, webdataset};
use crate::files;
use crate::images::error::ImagesError;
use crate::images::listing::Listing;
use crate::images::lookup::{file_name, parent};
use crate::images::recognition::{Part, Survey};
use crate::images::samples::SampleList;
use crate::images::shards;
use crate::images::sources::{self, Source};

pub(crate) use schema::ColumnTypes;

/// Images that are in memory at a time.
const IMAGES_AT_A_TIME: usize = 16;

struct Table {
    path: PathBuf,
    reader: SerializedFileReader<File>,
    /// The indexes of the columns with images, in the order in which they are unpacked.
    images: Vec<usize>,
}

pub(crate) fn recognise(survey: &Survey<'_>) -> Vec<Part> {
    let series = survey.packed_parts(DataLayout::Parquet, &["parquet"], hold_images);
    series
        .iter()
        .flat_map(|(whole, files)| table::embedded_parts(survey, whole, files))
        .collect()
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
    card::check(&path);
    if is_manifest(&path)? {
        let path = &path;
        return table::read_all(&Request { path, ..*request }, &tables);
    }
    let (images, labels) = (Some(parent(&path)), Some(parent(&path)));
    let mut list = table::read_all(
        &Request {
            images,
            labels,
            ..*request
        },
        &tables,
    )?;
    if list.labels.texts().any(|label| label == rows::NO_CLASS) {
        let note =
            "the label -1 is taken as a class; if it marks rows without a label, write null for it";
        files::audit::note(note.to_owned());
    }
    if !request.task.without_image {
        list.files = with_offsets(&list.files, &tables)?;
    }
    Ok(list)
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

/// The images that rows name, by their offsets, so that workers keep no index of the archives.
fn with_offsets(named: &Listing, tables: &[PathBuf]) -> Result<Listing, ImagesError> {
    let archives = Vec::from_iter(tables.iter().map(|table| table.with_added_extension("tar")));
    let mut listing = Listing::of_archives(&archives).map_err(ImagesError::io(named.folder()))?;
    let mut names = (0..named.len()).map(|index| named.name(index)).peekable();
    for (number, archive) in (0..).zip(&archives) {
        let mut members = Vec::new();
        webdataset::scan(archive, number, &mut members)?;
        let places: HashMap<_, _> = members.iter().map(|one| (&*one.name, one.place)).collect();
        while let Some(name) = names.next_if(|name| name.starts_with(&*file_name(archive))) {
            let name = Path::new(name.file_name().unwrap_or_default());
            let lacks = || {
                wrong(
                    archive,
                    format!("{name:?} was not unpacked into it: delete it"),
                )
            };
            listing.push_packed(name, 0, *places.get(name).ok_or_else(lacks)?);
        }
    }
    match names.next() {
        Some(name) => Err(wrong(
            name,
            "other shards hold their images, and this one is only named".to_owned(),
        )),
        None => Ok(listing),
    }
}

/// Makes the files readable that the cells of the first `columns` of [`ColumnTypes::images`] name.
pub(crate) fn unpack(path: &Path, columns: usize) -> Result<(), ImagesError> {
    guarded(path, || {
        let mut table = Table::open(path)?;
        table.images.truncate(columns);
        table.unpacked().map(drop)
    })
}

/// Of the image of a row in the archive. Whatever its format: decoders go by the bytes.
fn member_name(row: usize, rank: usize) -> String {
    match rank {
        0 => format!("{row:08}.jpg"),
        _ => format!("{row:08}-{rank}.png"),
    }
}

/// Whether the file lists images, and holds none.
pub(crate) fn is_manifest(path: &Path) -> Result<bool, ImagesError> {
    guarded(path, || Ok(Table::open(path)?.images.is_empty()))
}

/// The header and the rows. The cell of an image has its path from the folder of the file, once
/// [`unpack`] has run.
pub(crate) fn rows(path: &Path) -> Result<(Vec<String>, Vec<Value>, ColumnTypes), ImagesError> {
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
            images: schema::image_columns(&reader),
            reader,
        })
    }

    fn wrong(&self, reason: impl ToString) -> ImagesError {
        let mut reason = reason.to_string();
        if reason.contains("Disabled feature") {
            reason += "; write it again with compression=\"snappy\" or \"gzip\"";
        }
        wrong(&self.path, reason)
    }

    /// Whether an archive has all columns that are wanted now. Each has the first.
    fn is_complete(&self, archive: &Path) -> bool {
        let (mut members, rank) = (Vec::new(), self.images.len().saturating_sub(1));
        let wanted = PathBuf::from(member_name(0, rank));
        rank == 0
            || (webdataset::scan(archive, 0, &mut members).is_ok()
                && members.iter().any(|member| member.name == wanted))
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
        if !unpacked.is_ok_and(|unpacked| unpacked == modified && self.is_complete(&name)) {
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
        let mut archive = Builder::new(writer);
        for (rank, column) in self.images.iter().enumerate() {
            self.each_image(*column, &mut |row, image| {
                webdataset::append(
                    &mut archive,
                    &member_name(row, rank),
                    image.unwrap_or_default(),
                )
            })?;
        }
        Ok(archive.finish()?)
    }

    /// Visits the index of each row, with its image unless that is null.
    fn each_image(
        &self,
        column: usize,
        visit: &mut impl FnMut(usize, Option<&[u8]>) -> io::Result<()>,
    ) -> Result<(), ParquetError> {
        let (filled, mut row) = (self.schema().column(column).max_def_level(), 0);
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
                if row + read.0 > self.row_count() {
                    return Err(ParquetError::General(
                        "it has more images than rows".to_owned(),
                    ));
                }
                levels.resize(read.0, filled);
                let mut images = images.iter().map(|image| image.data());
                for level in levels {
                    visit(row, (level == filled).then(|| images.next()).flatten())?;
                    row += 1;
                }
            }
        }
        Ok(())
    }
}

fn wrong(path: &Path, reason: String) -> ImagesError {
    ImagesError::Unusable {
        path: path.to_path_buf(),
        reason,
    }
}
