//! Prints the nodes' logs to standard error, with the simulated time and the machine of each line.

use std::fmt;

use madsim::time::TimeHandle;
use tracing::{Event, Subscriber};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::{DefaultFields, Writer, debug_fn};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, FormattedFields};
use tracing_subscriber::registry::LookupSpan;

/// Without `RUST_LOG`. madsim's spans name the machines, and have the level `error`.
const DEFAULT_FILTER: &str = "error,campanile=info";

pub fn print_to_stderr() {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| DEFAULT_FILTER.into());
    let filter = filter.add_directive("madsim=error".parse().expect("the directive is valid"));
    // A span keeps only its name.
    let span_name = debug_fn(|out, field, value| match field.name() {
        "name" => write!(out, "{value:?}"),
        _ => Ok(()),
    });
    let builder = tracing_subscriber::fmt().with_ansi(false).with_env_filter(filter).with_writer(std::io::stderr);
    builder.fmt_fields(span_name).event_format(Line).init();
}

struct Line;

impl<S, N> FormatEvent<S, N> for Line
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(&self, context: &FmtContext<'_, S, N>, mut out: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let seconds = TimeHandle::try_current().map_or(0.0, |time| time.elapsed().as_secs_f64());
        let machine = context.event_scope().and_then(|scope| scope.from_root().next());
        let machine = machine.and_then(|span| Some(span.extensions().get::<FormattedFields<N>>()?.to_string()));
        let machine = machine.as_deref().unwrap_or_default().trim_matches('"');
        let about = event.metadata();
        write!(out, "{seconds:9.3} s  {machine}  {:5} {}: ", about.level(), about.target())?;
        DefaultFields::new().format_fields(out.by_ref(), event)?;
        writeln!(out)
    }
}
