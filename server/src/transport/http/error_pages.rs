//! Explains each error code from the manual's page, which is embedded so that every node can serve it.

use campanile_model::Code;

const MANUAL: &str = include_str!("../../../error-pages/README.md");

/// Returns a code's section of the manual, as a Markdown page.
pub fn page(code: Code) -> String {
    let heading = format!("# `{code}`\n");
    let rest = MANUAL.split_once(&heading).map_or("", |(_, rest)| rest);
    let section = rest.split_once("\n#").map_or(rest, |(section, _)| section);
    heading + section
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::common::problem::status;

    #[test]
    fn every_page_has_its_status_and_no_other_code() {
        for &code in Code::ALL {
            let retryable = if code.is_retryable() { ", retryable" } else { "" };
            let start = format!("# `{code}`\n\n{}{retryable}. ", status(code).as_u16());
            let page = page(code);
            assert!(page.starts_with(&start), "docs/errors/README.md lacks {start:?}");
            assert!(!page.contains("\n#"), "{page}");
        }
    }
}
