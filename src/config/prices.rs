//! The prices of the object store and of traffic between zones.

use std::path::Path;

use serde::{Deserialize, Serialize};
use toml::{Table, Value};

use super::ConfigError;

const DEFAULTS: &str = include_str!("prices.toml");

/// In dollars. `prices.toml` has the defaults and explains the units.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Prices {
    pub cross_zone_gb: f64,
    pub regional: StorePrices,
    pub zonal: StorePrices,
}

/// The prices of one bucket.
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
        toml::from_str(DEFAULTS).expect("the default prices are valid")
    }
}

impl Prices {
    /// The prices of the file, and the defaults for those that it lacks.
    ///
    /// # Errors
    /// The file cannot be read, or has an unknown key or an invalid price.
    pub fn load(path: Option<&Path>) -> Result<Prices, ConfigError> {
        let Some(path) = path else { return Ok(Prices::default()) };
        let prices = std::fs::read_to_string(path).map_err(|e| e.to_string()).and_then(|text| Prices::parse(&text));
        prices.map_err(|reason| ConfigError::Invalid {
            key: "prices_file",
            reason: format!("{}: {}", path.display(), reason.trim_end()),
        })
    }

    fn parse(text: &str) -> Result<Prices, String> {
        let mut prices: Table = toml::from_str(DEFAULTS).expect("the default prices are valid");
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
        let mut expected = Prices { cross_zone_gb: 0.0, ..Prices::default() };
        expected.zonal.put_thousand = 0.5;
        assert_eq!(Prices::parse("cross_zone_gb = 0\n[zonal]\nput_thousand = 0.5"), Ok(expected));
    }

    #[test]
    fn the_error_names_the_invalid_key() {
        let cases = [("[zonal]\nput = 1", "put"), ("zonal = 1", "zonal"), ("cross_zone_gb = -1", "cross_zone_gb")];
        for (text, key) in cases.into_iter().chain([("regional.upload_gb = nan", "upload_gb")]) {
            assert!(Prices::parse(text).unwrap_err().contains(key), "{text}");
        }
    }
}
