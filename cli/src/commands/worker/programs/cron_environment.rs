//! Reads the variables that Debian's cron gives its jobs. It reads their files with pam_env, whose syntax is neither a
//! shell's nor systemd's.

use std::collections::BTreeMap;

const FILES: [&str; 2] = ["/etc/environment", "/etc/default/locale"];

/// Returns the variables, without any `CAMPANILE_*`. A file that cannot be read sets none.
pub fn read() -> BTreeMap<String, String> {
    let files = FILES.into_iter().filter_map(|file| std::fs::read(file).ok());
    files.flat_map(|bytes| parse(&String::from_utf8_lossy(&bytes))).collect()
}

fn parse(text: &str) -> Vec<(String, String)> {
    let variable = |line: &str| {
        // A comment begins at any `#`, also between quotes.
        let line = line.split('#').next()?.trim_start();
        let (name, value) = line.strip_prefix("export ").unwrap_or(line).split_once('=')?;
        let is_name = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        let quotes = ['"', '\''];
        let value = value.strip_prefix(quotes).map_or(value, |rest| rest.strip_suffix(quotes).unwrap_or(rest));
        (is_name && !name.starts_with("CAMPANILE_")).then(|| (name.to_owned(), value.to_owned()))
    };
    text.replace("\\\n", "").lines().filter_map(variable).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_read_as_pam_env_reads_them() {
        let text = "# A=1\nexport RAILS_ENV=production\r\n  B=\"a=b c\"\nC='$HOME\\n'\nD=x#y\nE=a\\\nb\nCAMPANILE_TOKEN=x\n\
                    no name=1\n=2\n";
        let expected = [("RAILS_ENV", "production"), ("B", "a=b c"), ("C", "$HOME\\n"), ("D", "x"), ("E", "ab")];
        assert_eq!(parse(text), expected.map(|(name, value)| (name.to_owned(), value.to_owned())));
    }
}
