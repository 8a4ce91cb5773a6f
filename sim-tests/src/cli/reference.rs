//! Generates parts of the simulator's reference pages, and tests that they and the chaos guide match the code.

use campanile_seam::sim::Bound;

use super::command;
use crate::scenario::faults::{COMPONENTS, KINDS};

/// The pages for users and for maintainers.
const PAGES: [&str; 2] = ["../docs/reference/simulator.md", "OPTIONS.md"];
const GUIDE: &str = "../docs/guide/chaos.md";

/// Regenerates everything between `<!-- made: NAME -->` and `<!-- end -->` in `page`.
fn regenerate(page: &str) -> String {
    let mut out = String::new();
    let mut rest = page;
    while let Some((before, after)) = rest.split_once("<!-- made: ") {
        let (name, after) = after.split_once(" -->\n").unwrap();
        let (_, after) = after.split_once("<!-- end -->").unwrap();
        let part = match name {
            "faults" => faults(),
            "parts" => COMPONENTS.map(|part| format!("- `{part}`\n")).concat(),
            "bounds" => bounds(),
            other => panic!("unknown generated section {other}"),
        };
        out += &format!("{before}<!-- made: {name} -->\n{part}<!-- end -->");
        rest = after;
    }
    out + rest
}

fn faults() -> String {
    let mut out = String::from("| Kind | Fault | Fields | What it does |\n|---|---|---|---|\n");
    for kind in KINDS {
        let fields: Vec<String> = kind.fields.iter().map(|field| format!("`{field}`")).collect();
        out += &format!("| {} | `{}` | {} | {} |\n", kind.group, kind.name, fields.join(", "), kind.about);
    }
    out
}

fn bounds() -> String {
    let mut out = String::from("| Bound | Range when small | What it limits |\n|---|---|---|\n");
    for bound in Bound::ALL {
        let small = bound.small();
        out += &format!("| `{}` | {} to {} | {} |\n", bound.name(), small.start(), small.end(), bound.about());
    }
    out
}

#[test]
fn simulator_reference_is_up_to_date() {
    for path in PAGES {
        let written = std::fs::read_to_string(path).unwrap();
        let page = regenerate(&written);
        if std::env::var_os("UPDATE_DOCS").is_some() {
            std::fs::write(path, &page).unwrap();
        } else {
            assert!(written == page, "{path} is out of date: run UPDATE_DOCS=1 cargo test -p campanile-sim-tests");
        }
    }
}

#[test]
fn every_scenario_field_expectation_and_example_is_documented() {
    let page = PAGES.map(|path| std::fs::read_to_string(path).unwrap()).concat();
    let mut scenario = crate::scenario::Scenario::default();
    scenario.seed = Some(1);
    scenario.swarm = Some(crate::scenario::Swarm::default());
    scenario.expect.max_lateness = Some(campanile_model::Millis(1));
    let json = serde_json::to_value(&scenario).unwrap();
    let top = json.as_object().unwrap().keys();
    let keys = |part: &str| json[part].as_object().unwrap().keys().cloned().collect::<Vec<_>>();
    let omitted_when_empty = ["faults", "operations", "crontab", "tasks_dir", "workflows"].map(String::from);
    for field in
        top.cloned().chain(keys("workload")).chain(keys("swarm")).chain(keys("expect")).chain(omitted_when_empty)
    {
        assert!(page.contains(&format!("`{field}`")), "{field}");
    }
    for entry in std::fs::read_dir("scenarios").unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        assert!(name.ends_with(".crontab") || page.contains(&format!("`{name}`")), "{name}");
    }
}

/// Parses the guide's scenarios and command lines as the program would.
#[test]
fn guide_examples_parse() {
    let guide = std::fs::read_to_string(GUIDE).unwrap();
    let blocks: Vec<(&str, &str)> =
        guide.split("```").skip(1).step_by(2).filter_map(|block| block.split_once('\n')).collect();
    let scenarios: Vec<&str> =
        blocks.iter().filter(|(language, _)| *language == "toml").map(|(_, text)| *text).collect();
    assert!(!scenarios.is_empty());
    for text in scenarios {
        let scenario = crate::scenario::read_str(text, std::path::Path::new("guide.toml"));
        assert!(scenario.is_ok(), "{text}\n{}", scenario.unwrap_err());
    }
    let mut lines = 0;
    for line in blocks.iter().filter(|(language, _)| *language == "sh").flat_map(|(_, text)| text.lines()) {
        if let Some(arguments) = line.strip_prefix("campanile-sim ") {
            let words = arguments.split('#').next().unwrap_or_default().split_ascii_whitespace();
            let parsed = command().try_get_matches_from(std::iter::once("campanile-sim").chain(words));
            assert!(parsed.is_ok(), "{line}\n{}", parsed.unwrap_err());
            lines += 1;
        }
    }
    assert!(lines >= 8, "{lines} command lines");
}
