//! Writes the rows of several files into one, with the present schema.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, ListArray, MapArray, RecordBatch, StructArray, new_null_array};
use arrow_cast::{CastOptions, cast_with_options};
use arrow_schema::{DataType, Field, Fields};
use bytes::Bytes;
use iceberg::spec::{DataFile, Struct};
use parquet::arrow::PARQUET_FIELD_ID_META_KEY;
use parquet::arrow::arrow_reader::{ArrowReaderMetadata, ParquetRecordBatchReaderBuilder};

use super::Table;
use super::data_file::{FileWriter, extension};
use super::maintenance::Unreadable;
use crate::args::Memory;

#[derive(Clone)]
pub struct SmallFile {
    pub path: String,
    pub partition: Struct,
    pub rows: u64,
    pub bytes: u64,
}

impl SmallFile {
    pub fn of(file: &DataFile) -> SmallFile {
        SmallFile {
            path: file.file_path().to_owned(),
            partition: file.partition().clone(),
            rows: file.record_count(),
            bytes: file.file_size_in_bytes(),
        }
    }
}

/// The inputs have one partition.
pub async fn merge_files(table: &Table, inputs: &[SmallFile], memory: Memory) -> Result<DataFile> {
    let mut writer = FileWriter::new(table, memory)?;
    for input in inputs {
        let bytes = table.store().get(&input.path).await;
        bytes.and_then(|bytes| copy_rows(input, bytes, &mut writer)).with_context(|| Unreadable(input.path.clone()))?;
    }
    let (_, put) = writer.finish(table, inputs[0].partition.clone())?;
    put.await
}

fn copy_rows(input: &SmallFile, bytes: Bytes, writer: &mut FileWriter) -> Result<()> {
    ensure!(input.path.ends_with(&extension(&bytes)), "its checksum is wrong");
    let footer = ArrowReaderMetadata::load(&bytes, Default::default())?;
    let mut rows = 0;
    // Only a row group has a limit for its decoded size.
    for group in 0..footer.metadata().num_row_groups() {
        let reader = ParquetRecordBatchReaderBuilder::new_with_metadata(bytes.clone(), footer.clone());
        for batch in reader.with_row_groups(vec![group]).build()? {
            let (_, columns, _) = project_struct(&batch?.into(), writer.schema.fields())?.into_parts();
            let batch = RecordBatch::try_new(writer.schema.clone(), columns)?;
            rows += batch.num_rows() as u64;
            writer.write(&batch)?;
        }
    }
    ensure!(rows == input.rows, "it has {rows} rows instead of {}", input.rows);
    Ok(())
}

fn field_id(field: &Field) -> Option<&String> {
    field.metadata().get(PARQUET_FIELD_ID_META_KEY)
}

/// Matches fields by their ids, because a user may have renamed or dropped a column.
fn project_struct(array: &StructArray, fields: &Fields) -> Result<StructArray> {
    ensure!(array.fields().iter().all(|field| field_id(field).is_some()), "a column has no id");
    let children =
        fields.iter().map(|field| match array.fields().iter().position(|old| field_id(old) == field_id(field)) {
            Some(position) => project(array.column(position), field.data_type()),
            None => Ok(new_null_array(field.data_type(), array.len())),
        });
    Ok(StructArray::try_new(fields.clone(), children.collect::<Result<_>>()?, array.nulls().cloned())?)
}

fn project(array: &ArrayRef, to: &DataType) -> Result<ArrayRef> {
    let nulls = array.nulls().cloned();
    Ok(match to {
        DataType::Struct(fields) if let Some(array) = array.as_struct_opt() => Arc::new(project_struct(array, fields)?),
        DataType::List(field) if let Some(list) = array.as_list_opt::<i32>() => Arc::new(ListArray::try_new(
            field.clone(),
            list.offsets().clone(),
            project(list.values(), field.data_type())?,
            nulls,
        )?),
        DataType::Map(field, _)
            if let (Some(map), DataType::Struct(pair)) = (array.as_map_opt(), field.data_type()) =>
        {
            Arc::new(MapArray::try_new(
                field.clone(),
                map.offsets().clone(),
                project_struct(map.entries(), pair)?,
                nulls,
                false,
            )?)
        }
        // Without `safe`, a value that does not fit is an error instead of null.
        _ => cast_with_options(array, to, &CastOptions { safe: false, ..CastOptions::default() })?,
    })
}
