//! A table in a REST catalog.

use anyhow::Result;
use iceberg::TableCreation;
use reqwest::StatusCode;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;
use serde_json::value::RawValue;
use url::Url;

use super::rest_login::Session;
use super::store::{Properties, Store};
use super::{Change, State};
use crate::http;

pub struct Rest {
    session: Session,
    /// Once the catalog has sent its configuration, with its prefix.
    url: Url,
    is_configured: bool,
    properties: Properties,
    namespace: String,
    table: String,
    /// With the location and the properties that it was built from.
    store: Option<((String, Properties), Store)>,
}

#[derive(Deserialize)]
struct Config {
    defaults: Option<Properties>,
    overrides: Option<Properties>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Loaded {
    metadata: Box<RawValue>,
    config: Option<Properties>,
    storage_credentials: Option<Vec<Credential>>,
}

#[derive(Deserialize)]
struct Credential {
    prefix: String,
    config: Properties,
}

impl Rest {
    pub fn new(url: &str, properties: Properties, namespace: &str, table: &str) -> Result<Rest> {
        let url = http::join(&http::parse_url(url)?, &["v1"]);
        Ok(Rest {
            session: Session::new(&url, &properties)?,
            url,
            is_configured: false,
            properties,
            namespace: namespace.to_owned(),
            table: table.to_owned(),
            store: None,
        })
    }

    async fn configure(&mut self) -> Result<()> {
        let mut url = http::join(&self.url, &["config"]);
        if let Some(warehouse) = self.properties.get("warehouse") {
            url.query_pairs_mut().append_pair("warehouse", warehouse);
        }
        let Config { defaults, overrides } = self.session.send(url, None).await?.json()?;
        self.properties =
            [defaults, Some(self.properties.clone()), overrides].into_iter().flatten().flatten().collect();
        // The prefix is already escaped.
        if let Some(prefix) = self.properties.get("prefix") {
            self.url.set_path(&format!("{}/{}", self.url.path(), prefix.trim_matches('/')));
        }
        self.is_configured = true;
        Ok(())
    }

    fn table_url(&self) -> Url {
        http::join(&self.url, &["namespaces", &self.namespace, "tables", &self.table])
    }

    /// Also renews the credentials that the catalog gives for the files.
    pub(super) async fn load(&mut self) -> Result<Option<State>> {
        if !self.is_configured {
            self.configure().await?;
        }
        let response = self.session.send(self.table_url(), None).await?;
        if response.status == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        let Loaded { metadata, config, storage_credentials } = response.json()?;
        let store = |location: &str| {
            let matching =
                storage_credentials.into_iter().flatten().filter(|of| format!("{location}/").starts_with(&of.prefix));
            let vended = matching.max_by_key(|of| of.prefix.len()).map(|of| of.config);
            let properties = [Some(self.properties.clone()), config, vended].into_iter().flatten().flatten().collect();
            let inputs = (location.to_owned(), properties);
            let kept = self.store.take().filter(|(earlier, _)| *earlier == inputs);
            let store = kept.map_or_else(|| Store::new(location, &inputs.1), |(_, store)| Ok(store))?;
            self.store = Some((inputs, store.clone()));
            Ok(store)
        };
        State::parse(metadata.get().as_bytes(), 0, store).map(Some)
    }

    /// Does nothing if another writer was first. Needs no right to create a namespace that exists.
    pub(super) async fn create(&self, mut creation: TableCreation) -> Result<()> {
        let create = async |segments: &[&str], body: serde_json::Value| {
            let response = self.session.send(http::join(&self.url, segments), Some(body.to_string())).await?;
            if response.status == StatusCode::CONFLICT { Ok(()) } else { response.json::<IgnoredAny>().map(drop) }
        };
        if self.session.send(http::join(&self.url, &["namespaces", &self.namespace]), None).await?.status
            == StatusCode::NOT_FOUND
        {
            create(&["namespaces"], json!({"namespace": [self.namespace]})).await?;
        }
        creation.properties.insert("format-version".to_owned(), "2".to_owned());
        let table = json!({
            "name": self.table,
            "schema": creation.schema,
            "partition-spec": creation.partition_spec,
            "properties": creation.properties,
            "stage-create": false,
        });
        create(&["namespaces", &self.namespace, "tables"], table).await
    }

    pub(super) async fn commit(&self, base: &State, change: &Change) -> Result<Option<State>> {
        let response = self.session.send(self.table_url(), Some(serde_json::to_string(change)?)).await?;
        if response.status == StatusCode::CONFLICT {
            return Ok(None);
        }
        State::parse(response.json::<Loaded>()?.metadata.get().as_bytes(), 0, |_| Ok(base.store.clone())).map(Some)
    }
}
