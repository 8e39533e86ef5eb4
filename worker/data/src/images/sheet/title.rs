//! Finds the header of a table that has a title above it.

use super::{Body, FILE_COLUMNS, LABEL_COLUMNS, Sheet, column_name};
use crate::images::error::{ImagesError, line_error};
use crate::images::lookup::file_name;

impl Sheet {
    /// If the header has none of `names`, takes the first line that has one as the header.
    pub(crate) fn skip_to_column<S: AsRef<str>>(&mut self, names: &[S]) -> Result<(), ImagesError> {
        if self.find_column(names).is_some() {
            return Ok(());
        }
        let lines = self.leading_lines();
        let index = lines.iter().position(|cells| has_column(cells, names));
        index.map_or(Ok(()), |index| self.skip_to_line(index))
    }

    /// Guesses where the header is, for a table whose column names are not known in advance.
    /// `is_file` recognises cells that name an image file, which mark the data rows.
    pub fn skip_title(&mut self, is_file: impl Fn(&String) -> bool) -> Result<(), ImagesError> {
        let index = header_below_title(&self.leading_lines(), is_file);
        index.map_or(Ok(()), |index| self.skip_to_line(index))
    }

    /// The non-empty cells of the first lines, if the file may have a title above its header.
    fn leading_lines(&self) -> Vec<Vec<String>> {
        match &self.body {
            Body::Delimited(table) if table.has_header => table.leading_lines(),
            Body::Delimited(_) | Body::JsonLines(_) | Body::Rows(_) => Vec::new(),
        }
    }

    /// Takes the header from the line with this index in [`Self::leading_lines`].
    fn skip_to_line(&mut self, index: usize) -> Result<(), ImagesError> {
        let Body::Delimited(table) = &mut self.body else {
            return Ok(());
        };
        table.skip_lines(index);
        let header = table.header();
        self.header = header.map_err(|(line, reason)| line_error(&self.path, line, reason))?;
        self.columns = self.header.iter().map(|name| column_name(name)).collect();
        self.files.audit.warn(format!(
            "the header of {:?} is in line {}; the lines above it are skipped",
            file_name(&self.path),
            self.header_line()
        ));
        Ok(())
    }
}

/// Whether one of `cells` is one of the column `names`, in any spelling.
fn has_column<S: AsRef<str>>(cells: &[String], names: &[S]) -> bool {
    let names = Vec::from_iter(names.iter().map(|name| column_name(name.as_ref())));
    cells.iter().any(|cell| names.contains(&column_name(cell)))
}

/// The index of the header among the first `lines`, or `None` if there is no title above it. The
/// header must come before the first line that names an image. A line with conventional column
/// names is preferred. Otherwise it is the last non-empty line before that image, provided that it
/// has several cells while the title has only one.
fn header_below_title(lines: &[Vec<String>], is_file: impl Fn(&String) -> bool) -> Option<usize> {
    // Line indexes: `title` is the first non-empty line, and `header` the last one before the data.
    let first_row = lines.iter().position(|cells| cells.iter().any(&is_file))?;
    let title = lines.iter().position(|cells| !cells.is_empty())?;
    let header = lines[..first_row]
        .iter()
        .rposition(|cells| !cells.is_empty())?;
    let usual_names = [FILE_COLUMNS, LABEL_COLUMNS].concat();
    // Search all earlier lines, because the first data rows may name images that don't exist.
    let usual_header = lines[..first_row]
        .iter()
        .position(|cells| cells.len() > 1 && has_column(cells, &usual_names));
    let is_wider = lines[title].len() == 1 && lines[header].len() > 1;
    let is_first = header == title;
    let index = usual_header.or((is_first || is_wider).then_some(header))?;
    (index > 0).then_some(index)
}
