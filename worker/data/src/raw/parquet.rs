//! Finds the row groups of a Parquet file, and turns their rows into the values that pyarrow gives.

use std::ops::{Range, RangeInclusive};
use std::path::Path;

use parquet::data_type::Decimal;
use parquet::errors::ParquetError;
use parquet::file::metadata::RowGroupMetaData;
use parquet::file::reader::FileReader;
use parquet::record::reader::TreeBuilder;
use parquet::record::{Field, Row};
use parquet::schema::types::{SchemaDescriptor, Type as Schema};

use super::index::{Run, Scan};
use super::pickle::Pickle;
use crate::images::ImagesError;
use crate::images::error::unusable;
use crate::images::layouts::parquet::limited::{Budget, LimitedFile};
use crate::images::layouts::parquet::{
    ChunkFormat, UNSUPPORTED_CODEC, byte_range, catch_reader_panic,
};
use crate::stream::block::MAX_BLOCK_BYTES;
use crate::stream::range_reader::RangeReader;

const MAX_ROWS: u64 = 1 << 32;

/// The values that are read ahead in each column. They may be whole videos.
const VALUE_BATCH_SIZE: usize = 64;

/// The days since 1970 that Python's dates can represent.
const PYTHON_DAYS: RangeInclusive<i128> = -719_162..=2_932_896;
const MICROSECONDS_PER_DAY: i128 = 86_400_000_000;

pub(super) fn scan(reader: RangeReader, path: &Path) -> Result<Scan, ImagesError> {
    let bytes = reader.length();
    let scan = || {
        let file = LimitedFile::open(reader, Budget::for_compressed(bytes))?;
        let mut runs = Vec::<Run>::new();
        let mut rows = 0;
        for group in file.metadata().row_groups() {
            let samples = u64::try_from(group.num_rows())?;
            if samples == 0 {
                continue;
            }
            let range = group_range(group)?;
            let previous_end = runs.last().map_or(0, |run| run.end);
            rows += samples;
            if range.is_empty() || range.start < previous_end || range.end >= bytes {
                return Err(error("its row groups overlap; the file is damaged"));
            }
            if rows > MAX_ROWS {
                return Err(error(&format!("it has more than {MAX_ROWS} rows")));
            }
            runs.push(Run::from((range.end, samples)));
        }
        let warnings = Vec::new();
        Ok(Scan { runs, warnings })
    };
    catch_reader_panic(path, || scan().map_err(|error| unusable(path, error)))
}

/// The byte ranges of `columns` in all row groups, in the order of the file. No range spans two
/// groups. `reader` need only have the footer.
pub(super) fn column_ranges(
    reader: RangeReader,
    path: &Path,
    columns: &[String],
) -> Result<Vec<Range<u64>>, ImagesError> {
    let read = || -> Result<_, ParquetError> {
        let file = LimitedFile::open(reader, Budget::for_compressed(0))?;
        let groups = file.metadata().row_groups().iter();
        let ranges = groups.flat_map(|group| ranges_in_group(group, columns));
        Ok(ranges.collect())
    };
    catch_reader_panic(path, || read().map_err(|error| unusable(path, error)))
}

/// Joins adjacent columns, so that one request fetches them.
fn ranges_in_group(group: &RowGroupMetaData, columns: &[String]) -> Vec<Range<u64>> {
    let mut ranges = Vec::<Range<u64>>::new();
    for chunk in group.columns() {
        let top_level_name = chunk.column_path().parts().first();
        if !top_level_name.is_some_and(|name| columns.contains(name)) {
            continue;
        }
        let range = byte_range(chunk);
        match ranges.last_mut() {
            Some(last) if last.end == range.start => last.end = range.end,
            Some(_) | None => ranges.push(range),
        }
    }
    ranges
}

/// Pickles the rows of the groups that begin within `rows`, which take `block_bytes`. `reader` need
/// only have the footer, and these groups or their `columns`.
pub(super) fn read_rows(
    reader: RangeReader,
    path: &Path,
    rows: Range<u64>,
    block_bytes: u64,
    columns: Option<&[String]>,
) -> Result<Vec<Vec<u8>>, ImagesError> {
    let read = || {
        let budget = Budget::for_compressed(block_bytes).with_value_bytes(size_of::<Field>());
        let file = LimitedFile::open(reader, budget)?;
        let mut schema = file.metadata().file_metadata().schema_descr_ptr();
        if let Some(columns) = columns {
            schema = with_only(&schema, columns)?.into();
        }
        let builder = TreeBuilder::new().with_batch_size(VALUE_BATCH_SIZE);
        let mut pickles = Vec::new();
        let mut memory_bytes = 0;
        let mut first_row = 0u64;
        for (number, group) in file.metadata().row_groups().iter().enumerate() {
            if rows.contains(&first_row) && group.num_rows() > 0 {
                for row in builder.as_iter(schema.clone(), &*file.get_row_group(number)?)? {
                    let mut pickle = Pickle::new();
                    write_row(&mut pickle, &row?);
                    let mut pickle = pickle.finish();
                    pickle.shrink_to_fit();
                    memory_bytes += (pickle.len() + size_of::<Vec<u8>>()) as u64;
                    if memory_bytes > MAX_BLOCK_BYTES {
                        return Err(error(&format!(
                            "a row group exceeds {MAX_BLOCK_BYTES} bytes in memory; write the \
                             file with smaller row groups"
                        )));
                    }
                    pickles.push(pickle);
                }
            }
            first_row = first_row.saturating_add(u64::try_from(group.num_rows())?);
        }
        Ok(pickles)
    };
    catch_reader_panic(path, || read().map_err(|error| unusable(path, error)))
}

fn with_only(
    schema: &SchemaDescriptor,
    columns: &[String],
) -> Result<SchemaDescriptor, ParquetError> {
    let mut fields = schema.root_schema().get_fields().to_vec();
    fields.retain(|field| columns.iter().any(|name| name == field.name()));
    let root = Schema::group_type_builder(schema.name()).with_fields(fields);
    Ok(SchemaDescriptor::new(root.build()?.into()))
}

/// The bytes of all columns of a row group.
fn group_range(group: &RowGroupMetaData) -> Result<Range<u64>, ParquetError> {
    let mut start = u64::MAX;
    let mut end = 0;
    for chunk in group.columns() {
        ChunkFormat::new(chunk).ok_or_else(|| error(UNSUPPORTED_CODEC))?;
        let range = byte_range(chunk);
        start = start.min(range.start);
        end = end.max(range.end);
    }
    Ok(start..end)
}

fn error(reason: &str) -> ParquetError {
    ParquetError::General(reason.to_owned())
}

fn write_row(pickle: &mut Pickle, row: &Row) {
    pickle.begin();
    for (name, field) in row.get_column_iter() {
        pickle.text(name);
        write_field(pickle, field);
    }
    pickle.end_dict();
}

fn write_field(pickle: &mut Pickle, field: &Field) {
    match field {
        Field::Null => pickle.none(),
        Field::Bool(value) => pickle.bool(*value),
        Field::Byte(value) => pickle.int(*value),
        Field::Short(value) => pickle.int(*value),
        Field::Int(value) | Field::TimeMillis(value) => pickle.int(*value),
        Field::Long(value) | Field::TimeMicros(value) => pickle.int(*value),
        Field::UByte(value) => pickle.int(*value),
        Field::UShort(value) => pickle.int(*value),
        Field::UInt(value) => pickle.int(*value),
        Field::ULong(value) => pickle.int(*value),
        Field::Float16(value) => pickle.float(value.to_f64()),
        Field::Float(value) => pickle.float(f64::from(*value)),
        Field::Double(value) => pickle.float(*value),
        Field::Decimal(value) => write_decimal(pickle, value),
        Field::Str(text) => pickle.text(text),
        Field::Bytes(bytes) => pickle.bytes(bytes.data()),
        Field::Date(days) => write_date(pickle, i128::from(*days)),
        Field::TimestampMillis(value) => write_timestamp(pickle, i128::from(*value) * 1_000),
        Field::TimestampMicros(value) => write_timestamp(pickle, i128::from(*value)),
        Field::Group(row) => write_row(pickle, row),
        Field::ListInternal(list) => {
            pickle.begin();
            for element in list.elements() {
                write_field(pickle, element);
            }
            pickle.end_list();
        }
        Field::MapInternal(map) => {
            pickle.begin();
            for (key, value) in map.entries() {
                pickle.begin();
                write_field(pickle, key);
                write_field(pickle, value);
                pickle.end_tuple();
            }
            pickle.end_list();
        }
    }
}

/// A value of more than 128 bits stays bytes.
fn write_decimal(pickle: &mut Pickle, decimal: &Decimal) {
    let bytes = decimal.data();
    if bytes.len() > size_of::<i128>() {
        return pickle.bytes(bytes);
    }
    // The bytes are in two's complement, with the most significant first.
    let is_negative = bytes.first().is_some_and(|byte| *byte >= 0x80);
    let mut unscaled: i128 = if is_negative { -1 } else { 0 };
    for byte in bytes {
        unscaled = (unscaled << 8) | i128::from(*byte);
    }
    let text = format!("{unscaled}E{}", -i64::from(decimal.scale()));
    pickle.call("decimal", "Decimal", |pickle| pickle.text(&text));
}

/// A date that Python can't represent stays a number, here and in `write_timestamp`.
fn write_date(pickle: &mut Pickle, days: i128) {
    if !PYTHON_DAYS.contains(&days) {
        return pickle.int(days);
    }
    let ordinal = days - PYTHON_DAYS.start() + 1;
    pickle.call("datetime", "date.fromordinal", |pickle| pickle.int(ordinal));
}

fn write_timestamp(pickle: &mut Pickle, microseconds: i128) {
    if !PYTHON_DAYS.contains(&microseconds.div_euclid(MICROSECONDS_PER_DAY)) {
        return pickle.int(microseconds);
    }
    let construct = |pickle: &mut Pickle, class, arguments: [i128; 3]| {
        pickle.call("datetime", class, |pickle| {
            arguments.into_iter().for_each(|value| pickle.int(value));
        });
    };
    pickle.call("operator", "add", |pickle| {
        construct(pickle, "datetime", [1970, 1, 1]);
        construct(pickle, "timedelta", [0, 0, microseconds]);
    });
}
