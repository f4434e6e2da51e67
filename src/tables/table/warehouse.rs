//! A table without a catalog. A commit creates `metadata/vN.metadata.json` if it is absent, and the highest N is current.

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use futures::TryStreamExt;
use iceberg::spec::TableMetadataBuilder;
use iceberg::{TableCreation, TableUpdate};
use milepost_types::input;
use url::Url;

use super::State;
use super::store::Store;
use crate::properties::Properties;
use crate::{Fatal, one_line};

/// As many as the metadata log names.
const EARLIER_VERSIONS: u64 = 100;

pub struct Warehouse {
    store: Store,
    location: String,
}

/// Takes the URLs of the broker's setting `store`, and paths. Returns what Iceberg has for them.
fn parse(text: &str) -> Result<(String, Properties)> {
    const EXPECTED: &str =
        "expected a directory, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX?account=NAME";
    ensure!(!text.is_empty() && !text.starts_with('~'), EXPECTED);
    let url = match Url::parse(text) {
        // Parsing removes `..`.
        Err(_) if !text.contains("://") => {
            Url::parse(Url::from_file_path(std::path::absolute(text)?).ok().context(EXPECTED)?.as_str())?
        }
        result => result.context(EXPECTED)?,
    };
    ensure!(
        url.username().is_empty() && url.password().is_none(),
        "credentials belong into variables, not into the URL"
    );
    let mut properties = Properties::new();
    let mut account = None;
    for (name, value) in url.query_pairs() {
        let mut set = |name: &str, value: &str| drop(properties.insert(format!("s3.{name}"), value.to_owned()));
        match (url.scheme(), &*name, &*value) {
            ("s3", "endpoint" | "region", _) => set(&name, &value),
            ("s3", "addressing", "path" | "virtual") => set("path-style-access", &(value == "path").to_string()),
            ("s3", "sse", "AES256") => set("sse.type", "s3"),
            ("s3", "sse", "aws:kms") => set("sse.type", "kms"),
            ("s3", "kms_key", _) => {
                set("sse.type", "kms");
                set("sse.key", &value);
            }
            ("az", "account", _) => account = Some(value.to_string()),
            (_, "proxy", "env") => {}
            (scheme, ..) => bail!("{scheme}:// has no parameter {name:?}, or not with this value"),
        }
    }
    let root = match (url.scheme(), url.host_str(), account) {
        ("file", None, _) => "file://".to_owned(),
        (scheme @ ("s3" | "gs"), Some(bucket), _) => format!("{scheme}://{bucket}"),
        ("az", Some(container), Some(account)) => format!("abfss://{container}@{account}.dfs.core.windows.net"),
        _ => bail!(EXPECTED),
    };
    let path = object_store::path::Path::from_url_path(url.path())?;
    ensure!(
        url.fragment().is_none() && !path.as_ref().contains(['#', '?', '%']),
        "engines cannot read a path with #, ? or %"
    );
    Ok((if path.as_ref().is_empty() { root } else { format!("{root}/{path}") }, properties))
}

impl Warehouse {
    pub fn new(url: &str, namespace: &[String], table: &str) -> Result<Warehouse> {
        let (root, properties) = parse(input::trim(url))?;
        let location = format!("{root}/{}/{table}", namespace.join("/"));
        Ok(Warehouse { store: Store::new(&location, &properties)?, location })
    }

    fn file(&self, name: &str) -> String {
        format!("{}/metadata/{name}", self.location)
    }

    fn version_file(&self, version: u64) -> String {
        self.file(&format!("v{version}.metadata.json"))
    }

    fn hint_file(&self) -> String {
        self.file("version-hint.text")
    }

    /// The names of manifests are before `v`, so they are not listed.
    async fn versions(&self) -> Result<Vec<u64>> {
        let directory = self.store.key(&self.file(""))?;
        let files = self.store.objects.list_with_offset(Some(&directory), &self.store.key(&self.file("v"))?);
        let version = |name: &str| name.strip_prefix('v')?.strip_suffix(".metadata.json")?.parse::<u64>().ok();
        Ok(files
            .try_filter_map(|file| std::future::ready(Ok(file.location.filename().and_then(version))))
            .try_collect()
            .await?)
    }

    pub(super) async fn load(&self) -> Result<Option<State>> {
        let Some(version) = self.versions().await?.into_iter().max() else { return Ok(None) };
        let file = self.version_file(version);
        let state = State::parse(&self.store.get(&file).await?, version, |_| Ok(self.store.clone())).context(file)?;
        // The maintenance of a copy would delete the files of the original.
        let original = state.metadata.location();
        ensure!(
            original == self.location,
            Fatal(format!("the table was created as {original}, and can be used only there"))
        );
        Ok(Some(state))
    }

    /// Does nothing if another writer was first.
    pub(super) async fn create(&self, creation: TableCreation) -> Result<()> {
        let creation = TableCreation { location: Some(self.location.clone()), ..creation };
        self.put_version(1, TableMetadataBuilder::from_table_creation(creation)?).await.map(drop)
    }

    /// Any change since `base` is a conflict, so there are no requirements to check.
    pub(super) async fn commit(&self, base: &State, updates: Vec<TableUpdate>) -> Result<Option<State>> {
        let builder = base.metadata.clone().into_builder(Some(self.version_file(base.version)));
        let builder = updates.into_iter().try_fold(builder, |builder, update| update.apply(builder))?;
        self.put_version(base.version + 1, builder).await
    }

    async fn put_version(&self, version: u64, builder: TableMetadataBuilder) -> Result<Option<State>> {
        let json = Bytes::from(serde_json::to_vec(&builder.build()?.metadata)?);
        // Before the PUT, so that no version is stored that cannot be loaded.
        let state = State::parse(&json, version, |_| Ok(self.store.clone()))?;
        if !self.store.put_if_absent(&self.version_file(version), json).await? {
            return Ok(None);
        }
        // After a long pause, this version may have been absent because it was deleted.
        let versions = self.versions().await?;
        if versions.iter().max() != Some(&version) {
            return Ok(None);
        }
        self.store.put(&self.hint_file(), version.to_string().into()).await?;
        let old = versions.into_iter().filter(|old| old + EARLIER_VERSIONS < version);
        if let Err(e) =
            self.store.delete(old.map(|old| self.store.key(&self.version_file(old))).collect::<Result<_>>()?).await
        {
            tracing::warn!("old metadata files remain: {}", one_line(&e));
        }
        Ok(Some(state))
    }

    /// A writer may have crashed before its hint, or have written it late.
    pub(super) async fn update_hint(&self, version: u64) -> Result<()> {
        if self.store.get(&self.hint_file()).await.is_ok_and(|hint| hint == version.to_string()) {
            return Ok(());
        }
        let latest = self.versions().await?.into_iter().max().context("the table no longer exists")?;
        self.store.put(&self.hint_file(), latest.to_string().into()).await
    }

    /// The hint must exist.
    pub(super) async fn probe(&self, version: u64) -> Result<()> {
        let is_replaced = self.store.put_if_absent(&self.hint_file(), version.to_string().into()).await?;
        ensure!(
            !is_replaced,
            Fatal("the store ignores If-None-Match, so two writers could lose rows: use --catalog".into())
        );
        Ok(())
    }
}
