//! Logging to standard error, as text for people or as JSON for log collectors.

use std::fmt;
use std::io::{self, IsTerminal, Write};
use std::str::FromStr;

use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::MakeWriter;

/// Format of the log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LogFormat {
    /// One line for people per event, coloured on a terminal.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// The name of a log format is unknown.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown log format {0:?}; use text or json")]
pub struct LogFormatError(String);

impl FromStr for LogFormat {
    type Err = LogFormatError;

    fn from_str(text: &str) -> Result<Self, LogFormatError> {
        match text {
            "text" => Ok(Self::Text),
            "json" => Ok(Self::Json),
            other => Err(LogFormatError(other.into())),
        }
    }
}

impl fmt::Display for LogFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Text => "text",
            Self::Json => "json",
        })
    }
}

/// Why logging could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum LogInitError {
    /// The filter cannot be parsed.
    #[error("invalid log filter {filter:?}: {reason}; use for example info or info,berth_raft=debug")]
    Filter {
        filter: String,
        /// What is wrong with the filter.
        reason: String,
    },
    /// Logging was set up before.
    #[error("logging is already set up")]
    AlreadyInitialized,
}

/// Starts logging to standard error, for as long as the process runs.
///
/// `filter` is a level (`info`) or a list of levels by module (`info,berth_raft=debug`).
pub fn init_logging(format: LogFormat, filter: &str) -> Result<(), LogInitError> {
    let subscriber = subscriber(format, filter, io::stderr().is_terminal(), io::stderr)?;
    tracing::dispatcher::set_global_default(subscriber).map_err(|_| LogInitError::AlreadyInitialized)
}

fn subscriber<W>(format: LogFormat, filter: &str, colour: bool, writer: W) -> Result<tracing::Dispatch, LogInitError>
where
    W: for<'w> MakeWriter<'w, Writer: Write> + Send + Sync + 'static,
{
    let filter = EnvFilter::builder()
        .parse(filter)
        .map_err(|error| LogInitError::Filter { filter: filter.into(), reason: error.to_string() })?;
    let builder = tracing_subscriber::fmt().with_env_filter(filter).with_writer(writer);
    Ok(match format {
        LogFormat::Text => builder.with_ansi(colour).into(),
        LogFormat::Json => builder.json().flatten_event(true).with_current_span(false).into(),
    })
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use super::*;

    #[derive(Clone, Default)]
    struct Lines(Arc<Mutex<Vec<u8>>>);

    impl Write for Lines {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn capture_log(format: LogFormat, filter: &str) -> String {
        let lines = Lines::default();
        let writer = lines.clone();
        let subscriber = subscriber(format, filter, false, move || writer.clone()).unwrap();
        tracing::dispatcher::with_default(&subscriber, || {
            tracing::info!(vm.id = "v1", "started");
            tracing::debug!("a detail");
        });
        String::from_utf8(lines.0.lock().unwrap().clone()).unwrap()
    }

    #[test]
    fn text_lines_have_level_message_and_fields() {
        let text = capture_log(LogFormat::Text, "info");
        assert!(text.contains("INFO") && text.contains("started") && text.contains("vm.id=\"v1\""), "{text}");
        assert_eq!(text.lines().count(), 1);
    }

    #[test]
    fn json_fields_are_at_top_level() {
        let text = capture_log(LogFormat::Json, "info");
        assert!(text.contains("\"vm.id\":\"v1\"") && text.contains("\"message\":\"started\""), "{text}");
        assert!(text.starts_with('{') && text.trim_end().ends_with('}') && text.lines().count() == 1, "{text}");
    }

    #[test]
    fn filter_selects_log_lines() {
        assert_eq!(capture_log(LogFormat::Text, "debug").lines().count(), 2);
        assert_eq!(capture_log(LogFormat::Text, "off"), "");
        assert_eq!(capture_log(LogFormat::Text, "info,berth_telemetry=error"), "");
    }

    #[test]
    fn invalid_filter_or_format_error_shows_valid_values() {
        let message = init_logging(LogFormat::Text, "a=b=c").unwrap_err().to_string();
        assert!(message.contains("a=b=c") && message.contains("info,"), "{message}");
        assert_eq!(
            "yaml".parse::<LogFormat>().unwrap_err().to_string(),
            "unknown log format \"yaml\"; use text or json"
        );
        for format in [LogFormat::Text, LogFormat::Json] {
            assert_eq!(format.to_string().parse::<LogFormat>().unwrap(), format);
        }
    }
}
