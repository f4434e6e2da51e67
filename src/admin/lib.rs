//! Reports, restores, mirrors and the console.

pub mod console;
pub mod mirror;
pub mod reports;
pub mod restore;
pub mod status;
