//! Writes JSON rows as a Parquet file of Hugging Face. The fuzz targets share it.

use std::sync::Arc;

use parquet::column::writer::ColumnWriter;
use parquet::data_type::ByteArray;
use parquet::errors::ParquetError;
use parquet::file::metadata::KeyValue;
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::parser::parse_message_type;
use serde_json::{Value, json};

/// The first row gives the types. Columns are sorted by name, and `bytes` is binary.
pub(crate) fn parquet_file(rows: &[Value], features: &Value) -> Result<Vec<u8>, ParquetError> {
    let schema = parse_message_type(&format!("message schema {{ {} }}", fields(&rows[0])))?;
    let mut file = SerializedFileWriter::new(Vec::new(), Arc::new(schema), Arc::default())?;
    let info = json!({"info": {"features": features}}).to_string();
    file.append_key_value_metadata(KeyValue::new("huggingface".to_owned(), info));
    let leaves = file.schema_descr().columns().to_vec();
    let mut group = file.next_row_group()?;
    for leaf in leaves {
        let mut cells = Cells::default();
        for row in rows {
            cells.add(row, leaf.path().parts(), [-1, 0, 0]);
        }
        let mut column = group.next_column()?.expect("one for each leaf");
        cells.write(column.untyped())?;
        column.close()?;
    }
    group.close()?;
    file.into_inner()
}

fn fields(object: &Value) -> String {
    let mut keys = Vec::from_iter(object.as_object().into_iter().flatten());
    keys.sort_by_key(|(name, _)| *name);
    keys.iter()
        .map(|(name, value)| field(name, value))
        .collect()
}

fn field(name: &str, value: &Value) -> String {
    match value {
        _ if name == "bytes" => "optional binary bytes;".to_owned(),
        Value::Object(_) => format!("optional group {name} {{ {} }}", fields(value)),
        Value::Array(_) => format!(
            "optional group {name} (LIST) {{ repeated group list {{ {} }} }}",
            field("element", &value[0])
        ),
        Value::String(_) => format!("optional binary {name} (UTF8);"),
        _ if value.is_f64() => format!("optional double {name};"),
        Value::Null | Value::Bool(_) | Value::Number(_) => format!("optional int64 {name};"),
    }
}

#[derive(Default)]
struct Cells {
    values: Vec<Value>,
    definitions: Vec<i16>,
    repetitions: Vec<i16>,
}

impl Cells {
    fn add(&mut self, value: &Value, path: &[String], [defined, repeated, depth]: [i16; 3]) {
        let defined = defined + i16::from(!value.is_null());
        match (value, path) {
            (Value::Object(_), [key, rest @ ..]) => {
                self.add(&value[key], rest, [defined, repeated, depth])
            }
            (Value::Array(items), [_, _, rest @ ..]) if !items.is_empty() => {
                for (index, item) in items.iter().enumerate() {
                    let repeated = if index == 0 { repeated } else { depth + 1 };
                    self.add(item, rest, [defined + 1, repeated, depth + 1]);
                }
            }
            _ => {
                self.values
                    .extend((path.is_empty() && !value.is_null()).then(|| value.clone()));
                self.definitions.push(defined);
                self.repetitions.push(repeated);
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
