//! The topic config with the schema ids that values may have.

use milepost_types::FormatLevel;

use crate::dynamic_config::split_list;
use crate::metadata::Configs;

pub const SCHEMA_IDS: &str = "milepost.value.schema.ids";

fn parse(item: &str) -> Option<i32> {
    item.parse().ok().filter(|id| *id >= 0)
}

/// Sorted. Empty if values are not checked.
pub fn allowed(value: &str) -> Vec<i32> {
    let mut ids: Vec<i32> = split_list(value).filter_map(parse).collect();
    ids.sort_unstable();
    ids
}

pub(super) fn check(configs: &mut Configs, level: FormatLevel) -> Result<(), String> {
    let Some(value) = configs.get(SCHEMA_IDS) else { return Ok(()) };
    if let Some(item) = split_list(value).find(|item| parse(item).is_none()) {
        return Err(format!("{SCHEMA_IDS}: {item:?} is no schema id: expected numbers with commas, such as 17,21"));
    }
    // An earlier release would not check the values, and would refuse every later change of the topic.
    if level < FormatLevel::THIRD && configs.remove(SCHEMA_IDS).is_some_and(|value| !allowed(&value).is_empty()) {
        return Err(format!("{SCHEMA_IDS} needs format level 3: run `milepost finalize-upgrade`"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_refused_until_all_brokers_check_them() {
        let stored = |value: &str, level| {
            let mut configs: Configs = [(SCHEMA_IDS.to_owned(), value.to_owned())].into_iter().collect();
            check(&mut configs, level).map(|()| configs.len())
        };
        assert_eq!(stored("21, 17", FormatLevel::THIRD), Ok(1));
        assert!(stored("17", FormatLevel::SECOND).unwrap_err().contains("finalize-upgrade"));
        assert_eq!(stored("", FormatLevel::SECOND), Ok(0));
        assert!(stored("17;21", FormatLevel::THIRD).is_err());
    }
}
