//! Creates a table, or checks that it fits the command line.

use anyhow::{Context, Result, bail, ensure};
use iceberg::TableCreation;
use iceberg::spec::Operation;
use uuid::Uuid;

use super::snapshot::NewSnapshot;
use super::{Catalog, Progress, Table};
use crate::args::RunArgs;
use crate::rows::{Columns, Partitioner};

const TOPIC_ID: &str = "milepost.topic-id";
const FORMAT: &str = "milepost.format";
const PROBE_ROUNDS: usize = 5;
const PROBE_WRITERS: usize = 4;
const CONFLICTS_MAX: usize = 10;

fn with_declared(schema: &iceberg::spec::Schema, args: &RunArgs) -> Result<Columns> {
    let columns = || {
        let mut columns = Columns::of(schema);
        args.columns.iter().for_each(|column| columns.add(&column.example));
        columns
    };
    let result = columns().into_schema(schema, schema.highest_field_id())?;
    args.columns.iter().try_for_each(|column| column.check(&result))?;
    Ok(columns())
}

fn creation(topic_id: Uuid, format: &str, args: &RunArgs) -> Result<TableCreation> {
    let reserved = Columns::of_new_table()?;
    let schema = with_declared(&reserved, args)?.into_schema(&reserved, reserved.highest_field_id())?;
    let spec = args.partition_by.clone().unwrap_or_default().spec(&schema)?;
    let topic_id = topic_id.to_string();
    let properties =
        [(TOPIC_ID, topic_id.as_str()), (FORMAT, format), ("write.metadata.delete-after-commit.enabled", "true")];
    let properties = properties.map(|(name, value)| (name.to_owned(), value.to_owned()));
    Ok(TableCreation::builder().name(String::new()).schema(schema).partition_spec(spec).properties(properties).build())
}

impl Table {
    /// A new table gets the offsets `starts` at once, so that it notices all later deletions.
    pub async fn open_or_create(mut catalog: Catalog, topic_id: Uuid, starts: &[i64], args: &RunArgs) -> Result<Table> {
        let format = format!("{:?}", args.format).to_lowercase();
        if catalog.load().await?.is_none() {
            let creation = creation(topic_id, &format, args)?;
            match &catalog {
                Catalog::Warehouse(warehouse) => warehouse.create(creation).await.context("warehouse")?,
                Catalog::Rest(rest) => rest.create(creation).await.context("catalog")?,
            }
        }
        let mut table = Table::open(catalog).await?.context("the table was created, but cannot be found")?;
        table.check_topic(topic_id)?;
        let stored = table.property(FORMAT).unwrap_or_default();
        ensure!(stored == format, "the table has --format {stored}: keep that, or choose another --table");
        let schema = table.metadata().current_schema();
        let partitioner = Partitioner::new(table.metadata().default_partition_spec(), schema)?;
        if let Some(wanted) = &args.partition_by {
            let is_same =
                wanted.spec(schema).and_then(|spec| Partitioner::new(&spec, schema)).is_ok_and(|of| of == partitioner);
            ensure!(is_same, "the table is partitioned differently: remove --partition-by, or choose another --table");
        }
        table.update_hint().await?;
        table.probe().await?;
        for _ in 0..CONFLICTS_MAX {
            if table.commit_columns(with_declared(table.metadata().current_schema(), args)?).await?
                && table.begin_at(starts).await?
            {
                return Ok(table);
            }
            table.reload().await?;
        }
        bail!("other writers were first {CONFLICTS_MAX} times")
    }

    /// Returns false after a conflict.
    async fn begin_at(&mut self, starts: &[i64]) -> Result<bool> {
        if !self.progress()?.offsets.is_empty() {
            return Ok(true);
        }
        let progress = Progress { offsets: starts.to_vec(), ..Progress::default() };
        let change = NewSnapshot::new(Operation::Append).change(self, self.manifests().await?, &progress).await?;
        self.commit(change).await
    }

    pub fn check_topic(&self, id: Uuid) -> Result<()> {
        let stored =
            self.property(TOPIC_ID).context("another program has created the table: choose another --table")?;
        ensure!(
            stored == id.to_string(),
            "the table has another topic, or an earlier one of this name: choose another --table"
        );
        Ok(())
    }

    /// Checks that only one of several commits can win. A catalog is checked until the table has offsets.
    async fn probe(&mut self) -> Result<()> {
        if let Catalog::Warehouse(warehouse) = &self.catalog {
            return warehouse.probe(self.state.version).await.context("warehouse");
        }
        for _ in 0..PROBE_ROUNDS {
            let progress = self.progress()?;
            if !progress.offsets.is_empty() {
                break;
            }
            let mut commits = Vec::new();
            for _ in 0..PROBE_WRITERS {
                let change =
                    NewSnapshot::new(Operation::Append).change(self, self.manifests().await?, &progress).await?;
                commits.push(self.catalog.commit(&self.state, change));
            }
            let results = futures::future::join_all(commits).await;
            let winners = results.iter().filter(|result| matches!(result, Ok(Some(_)))).count();
            ensure!(
                winners <= 1,
                "the catalog accepted {winners} conflicting commits, so it would lose rows: use --warehouse"
            );
            if winners == 0 {
                results.into_iter().try_for_each(|result| result.map(drop))?;
            }
            self.reload().await?;
        }
        Ok(())
    }
}
