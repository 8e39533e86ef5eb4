//! Builds a [`TableProfile`]: finds the table's header, samples its rows, and scans all rows for
//! texts that mark missing values, such as `NA`.

use std::path::{Path, PathBuf};

use convoy_data::ImagesError;
use convoy_data::images::folders::is_image;
use convoy_data::images::layouts::parquet::partitions;
use convoy_data::images::lookup::parent;
use convoy_data::images::names::common_folder;
use convoy_data::images::samples::missing::is_standard_marker;
use convoy_data::images::sheet::{Sheet, column_name};
use serde_json::Value;

use super::TableProfile;
use crate::sampling::StreamSampler;
use crate::survey::Survey;

impl TableProfile {
    /// `path` is relative to the survey's root.
    pub(crate) fn read(survey: &Survey<'_>, path: &Path) -> Result<Self, ImagesError> {
        let file = survey.root.join(path);
        // Assume at first that the file has a header. It is opened again if it has none.
        let mut sheet = Sheet::open(survey.files, &file, true)?;
        let is_file = |name: &String| {
            let is_id = !name.bytes().all(|byte| byte.is_ascii_alphabetic()) && name.len() > 2;
            is_image(Path::new(name)) || (is_id && !survey.index().matches(name).is_empty())
        };
        // If the first line already names an image, it is data and not a header.
        let has_header = !sheet.header.iter().take(2).any(is_file);
        if !has_header {
            sheet = Sheet::open(survey.files, &file, false)?;
        } else {
            sheet.skip_title(is_file)?;
        }
        let mut table = Self {
            path: path.to_path_buf(),
            is_comma_separated: sheet.is_comma_separated(),
            header: sheet.header.clone(),
            has_header,
            ..Self::default()
        };
        let mut rows = StreamSampler::default();
        table.scan(&sheet, &mut rows)?;
        Ok(table.with_rows(survey, rows))
    }

    /// Profiles the Parquet shards that `path` matches or holds. All are sampled, because rows may
    /// be sorted by class or split.
    pub(crate) fn read_shards(
        survey: &Survey<'_>,
        path: &Path,
        shards: &[PathBuf],
    ) -> Result<Self, ImagesError> {
        let mut table = Self {
            path: path.to_path_buf(),
            has_header: true,
            shards: shards.to_vec(),
            base: common_folder(shards.iter().map(|shard| parent(shard))),
            ..Self::default()
        };
        let root = survey.root.join(path);
        let base = survey.root.join(&table.base);
        let mut rows = StreamSampler::default();
        for shard in shards {
            let mut sheet = partitions::open(survey.files, &survey.root.join(shard), &root, &base)?;
            if table.header.is_empty() {
                table.header.clone_from(&sheet.header);
                table.types = std::mem::take(&mut sheet.types);
            }
            table.scan(&sheet, &mut rows)?;
        }
        Ok(table.with_rows(survey, rows))
    }

    /// Offers each row to the sampler `rows`, and updates `markers` and `filled_columns`.
    fn scan(&mut self, sheet: &Sheet, rows: &mut StreamSampler<Value>) -> Result<(), ImagesError> {
        let columns = Vec::from_iter(self.leading_columns().map(|name| column_name(name)));
        sheet.for_each_row(&mut |_, row| {
            for column in &columns {
                let cell = &row[column];
                if let Some(marker) = cell.as_str().filter(|text| is_standard_marker(text)) {
                    let markers = self.markers.entry(column.clone()).or_default();
                    markers.insert(marker.to_owned());
                } else if !cell.is_null() && !self.filled_columns.contains(column) {
                    self.filled_columns.insert(column.clone());
                }
            }
            rows.offer(|| row.clone());
            Ok(())
        })
    }

    /// Stores the sampled rows, and replaces the missing-value markers in them with null. A marker
    /// that is also a class name is kept.
    fn with_rows(mut self, survey: &Survey<'_>, rows: StreamSampler<Value>) -> Self {
        self.total_rows = rows.offered;
        self.rows = rows.items;
        for (column, mut markers) in std::mem::take(&mut self.markers) {
            markers.retain(|marker| !survey.task.class_names.contains(marker));
            // In a column of two-letter codes such as `EU` and `AS`, `NA` is a code, not a missing
            // value.
            let is_code = |text: &String| {
                text.len() == 2 && text.bytes().all(|byte| byte.is_ascii_uppercase())
            };
            if self
                .distinct(&column)
                .iter()
                .filter(|text| is_code(text))
                .count()
                > 1
            {
                markers.remove("NA");
            }
            for cell in self.rows.iter_mut().filter_map(|row| row.get_mut(&column)) {
                if cell.as_str().is_some_and(|text| markers.contains(text)) {
                    *cell = Value::Null;
                }
            }
            self.markers.insert(column, markers);
        }
        self
    }
}
