//! The command `decode`.

use std::io::{ErrorKind, Write};
use std::path::Path;

use anyhow::{Context, Result};
use base64::prelude::{BASE64_STANDARD, Engine};
use milepost_types::input;
use serde::Deserialize;

use crate::args::{check_registry, registry_client};
use crate::registry::{Part, Registry};
use crate::rows::{Header, Row, Value, parse_json};

/// A record or a header, as `milepost read --json` prints it.
#[derive(Deserialize)]
struct Line {
    key: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
    #[serde(default)]
    headers: Vec<Line>,
}

impl Line {
    fn bytes(&self) -> Result<Option<Box<[u8]>>> {
        let decoded = self.value_base64.as_ref().map(|text| BASE64_STANDARD.decode(text)).transpose()?;
        Ok(decoded.map(Box::from).or(self.value.as_ref().map(|text| text.as_bytes().into())))
    }
}

fn parse_row(text: &str) -> Result<Row> {
    let line: Line = serde_json::from_str(text)?;
    let header =
        |of: &Line| Ok(Header { key: of.key.as_deref().unwrap_or_default().as_bytes().into(), value: of.bytes()? });
    Ok(Row { value: line.bytes()?, headers: line.headers.iter().map(header).collect::<Result<_>>()?, ..Row::default() })
}

/// A value that does not decode completely stays, beside the field `error`. Returns whether there was none.
pub async fn lines(url: &str, config: Option<&Path>, topic: Option<&str>) -> Result<bool> {
    check_registry(url, config)?;
    let mut registry = Registry::new(registry_client(url, config)?, topic.unwrap_or_default(), Part::Value, &[]);
    let mut failures = 0;
    for (number, text) in (1..).zip(std::io::stdin().lines()) {
        let context = || format!("line {number} is not from `milepost read --json`");
        let text = text.with_context(context)?;
        let text = input::trim(&text);
        if text.is_empty() {
            continue;
        }
        let row = parse_row(text).with_context(context)?;
        let mut fields = parse_json(text.as_bytes()).with_context(context)?;
        registry.load(std::slice::from_ref(&row)).await?;
        if let Some(field) = fields.iter_mut().find(|(name, _)| row.value.is_some() && name.starts_with("value")) {
            let mut unknown = None;
            match registry.decode(&row, None, &mut unknown) {
                Ok(value @ (Value::Struct(_) | Value::Union(_))) => *field = ("value".into(), value),
                Ok(value) => *field = ("value".into(), Value::Struct(vec![("value".into(), value)])),
                Err(e) => {
                    fields.push(("error".into(), Value::Text(crate::one_line(&e).into())));
                    failures += 1;
                }
            }
            if let (Some(text), Some(bytes)) = (unknown, &row.value) {
                fields.push(("value_base64".into(), Value::Binary(bytes[..].into())));
                fields.push(("error".into(), Value::Text(text.into())));
                failures += 1;
            }
        }
        match writeln!(std::io::stdout(), "{}", Value::Struct(fields).to_json()) {
            Err(e) if e.kind() == ErrorKind::BrokenPipe => break,
            result => result?,
        }
    }
    if failures > 0 {
        eprintln!("error: {failures} values do not decode: see the field \"error\" of their lines");
    }
    Ok(failures == 0)
}
