//! The prices of the object store and of traffic between zones.

use std::path::Path;

use milepost_types::input;
use serde::{Deserialize, Serialize};
use toml::{Table, Value};

use super::{ConfigError, StoreUrls};

/// The "GB" of price lists is a GiB.
const GIB_PER_GB: f64 = 1e9 / (1u64 << 30) as f64;

const S3_EXPRESS: StorePrices = StorePrices {
    put_thousand: 0.00113,
    get_thousand: 0.00003,
    upload_gb: 0.0032 * GIB_PER_GB,
    retrieval_gb: 0.0006 * GIB_PER_GB,
    storage_gb_month: 0.11 * GIB_PER_GB,
};

/// Selects the default prices.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Cloud {
    Aws,
    Gcp,
    Azure,
}

impl Cloud {
    /// Directories and other S3 servers have the prices of AWS.
    pub fn of(store: &StoreUrls) -> Cloud {
        match store.regional.as_ref().map(|url| url.scheme()) {
            Some("gs") => Cloud::Gcp,
            Some("az") => Cloud::Azure,
            _ => Cloud::Aws,
        }
    }

    pub fn list_prices(self) -> Prices {
        let (put_thousand, storage_gib_month, cross_zone_gib) = match self {
            // S3 Standard in us-east-1. Sender and receiver each pay half of the traffic.
            Cloud::Aws => (0.005, 0.023, 0.02),
            // Standard storage in us-east1.
            Cloud::Gcp => (0.005, 0.020, 0.01),
            // Hot tier with ZRS in East US.
            Cloud::Azure => (0.00625, 0.026, 0.0),
        };
        let regional = StorePrices {
            put_thousand,
            get_thousand: 0.0004,
            upload_gb: 0.0,
            retrieval_gb: 0.0,
            storage_gb_month: storage_gib_month * GIB_PER_GB,
        };
        Prices { cross_zone_gb: cross_zone_gib * GIB_PER_GB, regional, zonal: S3_EXPRESS }
    }
}

/// In dollars. A GB has 10⁹ bytes, and a month 730 hours. The defaults are list prices of AWS.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Prices {
    pub cross_zone_gb: f64,
    pub regional: StorePrices,
    pub zonal: StorePrices,
}

/// The prices of one bucket. LIST has the price of PUT, HEAD that of GET, and DELETE is free.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct StorePrices {
    pub put_thousand: f64,
    pub get_thousand: f64,
    pub upload_gb: f64,
    pub retrieval_gb: f64,
    pub storage_gb_month: f64,
}

impl Default for Prices {
    fn default() -> Prices {
        Cloud::Aws.list_prices()
    }
}

impl Prices {
    /// The prices of the file, and the defaults for those that it lacks.
    ///
    /// # Errors
    /// The file cannot be read, or has an unknown key or an invalid price.
    pub fn load(path: Option<&Path>) -> Result<Prices, ConfigError> {
        Prices::default().with_file(path)
    }

    /// Replaces the prices that the file has.
    pub fn with_file(self, path: Option<&Path>) -> Result<Prices, ConfigError> {
        let Some(path) = path else { return Ok(self) };
        let prices = input::read_text(path).map_err(|e| e.to_string()).and_then(|text| self.with_toml(&text));
        prices.map_err(|reason| ConfigError::Invalid {
            key: "prices_file",
            reason: format!("{}: {}", path.display(), reason.trim_end()),
        })
    }

    fn with_toml(self, text: &str) -> Result<Prices, String> {
        let mut prices = Table::try_from(self).expect("prices are numbers");
        replace(&mut prices, toml::from_str(text).map_err(|e| e.to_string())?)?;
        prices.try_into().map_err(|e| e.to_string())
    }
}

fn replace(prices: &mut Table, changes: Table) -> Result<(), String> {
    for (key, change) in changes {
        match (prices.get_mut(&key), change) {
            (None, _) => return Err(format!("unknown key {key}")),
            (Some(Value::Table(prices)), Value::Table(changes)) => replace(prices, changes)?,
            (Some(Value::Table(_)), _) => return Err(format!("{key} must be a table")),
            (Some(price), change) => {
                let number = change.as_float().or(change.as_integer().map(|number| number as f64));
                let valid = number.filter(|number| number.is_finite() && *number >= 0.0);
                *price = Value::Float(valid.ok_or(format!("{key} must be a number that is not negative"))?);
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_replaces_only_the_prices_that_it_has() {
        let defaults = Cloud::Gcp.list_prices();
        let mut expected = Prices { cross_zone_gb: 2.0, ..defaults };
        expected.zonal.put_thousand = 0.5;
        assert_eq!(defaults.with_toml("cross_zone_gb = 2\n[zonal]\nput_thousand = 0.5"), Ok(expected));
    }

    #[test]
    fn the_error_names_the_invalid_key() {
        let cases = [("[zonal]\nput = 1", "put"), ("zonal = 1", "zonal"), ("cross_zone_gb = -1", "cross_zone_gb")];
        for (text, key) in cases.into_iter().chain([("regional.upload_gb = nan", "upload_gb")]) {
            assert!(Prices::default().with_toml(text).unwrap_err().contains(key), "{text}");
        }
    }
}
