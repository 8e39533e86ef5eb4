//! Test helper that writes JSON rows as a Parquet file in Hugging Face's format. The fuzz targets
//! also use it.

use std::sync::Arc;

use parquet::basic::Compression;
use parquet::column::writer::ColumnWriter;
use parquet::data_type::ByteArray;
use parquet::errors::ParquetError;
use parquet::file::metadata::KeyValue;
use parquet::file::properties::WriterProperties;
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::parser::parse_message_type;
use serde_json::{Value, json};

const GROUP_ROWS: usize = 10;

/// Infers the schema from the first row. Columns are sorted by name; a field called `bytes` is
/// binary.
pub(crate) fn parquet_file(rows: &[Value], features: &Value) -> Result<Vec<u8>, ParquetError> {
    compressed_parquet_file(rows, features, Compression::UNCOMPRESSED)
}

/// Like [`parquet_file`], with this codec.
pub(crate) fn compressed_parquet_file(
    rows: &[Value],
    features: &Value,
    codec: Compression,
) -> Result<Vec<u8>, ParquetError> {
    let properties = WriterProperties::builder().set_compression(codec).build();
    let schema = parse_message_type(&format!("message schema {{ {} }}", group_schema(&rows[0])))?;
    let mut file = SerializedFileWriter::new(Vec::new(), Arc::new(schema), Arc::new(properties))?;
    let info = json!({"info": {"features": features}}).to_string();
    file.append_key_value_metadata(KeyValue::new("huggingface".to_owned(), info));
    let leaves = file.schema_descr().columns().to_vec();
    for rows in rows.chunks(GROUP_ROWS) {
        let mut group = file.next_row_group()?;
        for leaf in &leaves {
            let mut leaf_column = LeafColumn::default();
            for row in rows {
                leaf_column.add(row, leaf.path().parts(), [-1, 0, 0]);
            }
            let mut column = group.next_column()?.expect("one for each leaf");
            leaf_column.write(column.untyped())?;
            column.close()?;
        }
        group.close()?;
    }
    file.into_inner()
}

fn group_schema(object: &Value) -> String {
    let mut keys = Vec::from_iter(object.as_object().into_iter().flatten());
    keys.sort_by_key(|(name, _)| *name);
    keys.iter()
        .map(|(name, value)| field_schema(name, value))
        .collect()
}

fn field_schema(name: &str, value: &Value) -> String {
    match value {
        _ if name == "bytes" => "optional binary bytes;".to_owned(),
        Value::Object(_) => format!("optional group {name} {{ {} }}", group_schema(value)),
        Value::Array(_) => format!(
            "optional group {name} (LIST) {{ repeated group list {{ {} }} }}",
            field_schema("element", &value[0])
        ),
        Value::String(_) => format!("optional binary {name} (UTF8);"),
        _ if value.is_f64() => format!("optional double {name};"),
        Value::Null | Value::Bool(_) | Value::Number(_) => format!("optional int64 {name};"),
    }
}

/// The values of one leaf column, with Parquet's definition and repetition levels.
#[derive(Default)]
struct LeafColumn {
    values: Vec<Value>,
    definitions: Vec<i16>,
    repetitions: Vec<i16>,
}

impl LeafColumn {
    fn add(&mut self, value: &Value, path: &[String], [definition, repetition, depth]: [i16; 3]) {
        let definition = definition + i16::from(!value.is_null());
        match (value, path) {
            (Value::Object(_), [key, rest @ ..]) => {
                self.add(&value[key], rest, [definition, repetition, depth])
            }
            (Value::Array(items), [_, _, rest @ ..]) if !items.is_empty() => {
                for (index, item) in items.iter().enumerate() {
                    let repetition = if index == 0 { repetition } else { depth + 1 };
                    self.add(item, rest, [definition + 1, repetition, depth + 1]);
                }
            }
            _ => {
                self.values
                    .extend((path.is_empty() && !value.is_null()).then(|| value.clone()));
                self.definitions.push(definition);
                self.repetitions.push(repetition);
            }
        }
    }

    fn write(&self, column: &mut ColumnWriter<'_>) -> Result<usize, ParquetError> {
        let (values, definitions, repetitions) = (
            self.values.iter(),
            Some(&*self.definitions),
            Some(&*self.repetitions),
        );
        let bytes = |value: &Value| match value.as_str() {
            Some(text) => ByteArray::from(text),
            None => serde_json::from_value::<Vec<u8>>(value.clone())
                .expect("bytes")
                .into(),
        };
        if let ColumnWriter::Int64ColumnWriter(column) = column {
            column.write_batch(
                &Vec::from_iter(values.filter_map(Value::as_i64)),
                definitions,
                repetitions,
            )
        } else if let ColumnWriter::DoubleColumnWriter(column) = column {
            column.write_batch(
                &Vec::from_iter(values.filter_map(Value::as_f64)),
                definitions,
                repetitions,
            )
        } else if let ColumnWriter::ByteArrayColumnWriter(column) = column {
            column.write_batch(&Vec::from_iter(values.map(bytes)), definitions, repetitions)
        } else {
            unreachable!("no other type is declared")
        }
    }
}
