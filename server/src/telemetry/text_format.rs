//! The classic text format of Prometheus, for clients that do not ask for OpenMetrics.

/// Converts OpenMetrics text. The samples stay. A counter's comments name it with its suffix. `# EOF` stays as a
/// comment, because scripts look for it.
pub fn classic(openmetrics: &str) -> String {
    let mut text = String::with_capacity(openmetrics.len());
    let mut lines = openmetrics.lines().peekable();
    while let Some(line) = lines.next() {
        let counter = lines.peek().and_then(|next| next.strip_prefix("# TYPE ")?.strip_suffix(" counter"));
        match counter.zip(line.strip_prefix("# HELP ")) {
            Some((name, help)) => {
                let help = help.strip_prefix(name).unwrap_or_default();
                text += &format!("# HELP {name}_total{help}\n# TYPE {name}_total counter\n");
                lines.next();
            }
            None => text.extend([line, "\n"]),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    #[test]
    fn counters_are_described_under_the_name_of_their_samples() {
        let text = "# HELP a Things.\n# TYPE a counter\na_total 1\n# HELP b B\n# TYPE b gauge\nb 2\n# EOF\n";
        let expected =
            "# HELP a_total Things.\n# TYPE a_total counter\na_total 1\n# HELP b B\n# TYPE b gauge\nb 2\n# EOF\n";
        assert_eq!(super::classic(text), expected);
    }
}
