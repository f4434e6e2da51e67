//! The place of a column, as flags name it: `items[].price`.

use std::fmt;
use std::str::FromStr;

use anyhow::{Result, ensure};
use milepost_types::input;

use super::DEPTH_MAX;

/// Its first step is a name.
#[derive(Clone, Default, PartialEq)]
pub struct ColumnPath(pub Vec<Step>);

#[derive(Clone, PartialEq)]
pub enum Step {
    Name(String),
    /// Of a list or map.
    Element,
}

impl ColumnPath {
    pub fn with(&self, step: Step) -> ColumnPath {
        ColumnPath(self.0.iter().cloned().chain([step]).collect())
    }
}

impl FromStr for ColumnPath {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<ColumnPath> {
        // No argument contains a zero byte.
        let text = input::trim(text).replace("\\.", "\0");
        let mut steps = Vec::new();
        for part in text.split('.') {
            let name = part.trim_end_matches("[]");
            ensure!(!name.is_empty(), "the path has an empty name");
            steps.push(Step::Name(name.replace('\0', ".")));
            steps.extend(part[name.len()..].matches("[]").map(|_| Step::Element));
        }
        ensure!(steps.len() <= DEPTH_MAX, "the path is deeper than {DEPTH_MAX}");
        Ok(ColumnPath(steps))
    }
}

impl fmt::Display for ColumnPath {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        self.0.iter().enumerate().try_for_each(|(position, step)| match step {
            Step::Name(name) => write!(f, "{}{}", if position == 0 { "" } else { "." }, name.replace('.', "\\.")),
            Step::Element => f.write_str("[]"),
        })
    }
}
