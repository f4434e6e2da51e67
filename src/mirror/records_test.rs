//! Checks of fetched records.
