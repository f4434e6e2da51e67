use std::fmt;

use milepost_base::config::LogFormat;
use milepost_cli::table::escaped;
use milepost_types::BrokerId;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

/// Adds the field `broker` to every log line. A span would miss the tasks and threads of libraries.
pub struct WithBrokerId<F> {
    pub broker: BrokerId,
    /// The format of the lines that `inner` writes.
    pub format: LogFormat,
    pub inner: F,
}

impl<S, N, F> FormatEvent<S, N> for WithBrokerId<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(&self, context: &FmtContext<'_, S, N>, mut writer: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let mut line = String::new();
        self.inner.format_event(context, Writer::new(&mut line), event)?;
        let line = line.trim_end();
        match self.format {
            LogFormat::Text => writeln!(writer, "{line} broker={}", self.broker),
            LogFormat::Json => {
                let members = escaped(line.strip_suffix('}').ok_or(fmt::Error)?);
                writeln!(writer, "{members},\"broker\":{}}}", self.broker)
            }
        }
    }
}

/// At the level trace, the AWS SDK logs whole requests and responses, with session tokens.
pub(crate) fn may_have_credentials(metadata: &Metadata<'_>) -> bool {
    *metadata.level() == Level::TRACE && metadata.target().starts_with("aws_")
}
