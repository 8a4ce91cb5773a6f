//! Tests of the report formats, on small histories.

use campanile_model::{Millis, NodeId};

use super::*;
use crate::history::{Event, FORMAT, Header, Source, Timed};
use crate::plan::{Fault, PlannedFault};
use crate::report::{Case, RunDetails, junit};
use crate::verdict::{Finding, Verdict, Violation};

fn history() -> History {
    let header = Header {
        format: FORMAT,
        version: "0".into(),
        source: Source::Simulated,
        scenario: "<b>\"bold\"</b> & {{script}}".into(),
        seed: Some(7),
        planted: None,
        epoch_ms: 0,
        nodes: vec![NodeId(1)],
        clock_error_ms: 0,
        lateness_bound_ms: 5000,
        world: Default::default(),
        bounds: Default::default(),
        webhook_secret: None,
        namespace: campanile_model::DEFAULT_NAMESPACE.to_owned(),
        left_out: Vec::new(),
        clock_steps: Vec::new(),
        asked: None,
    };
    History { header, events: Vec::new() }
}

fn summary(history: &History, what: &str) -> Summary {
    let violation = |t| Violation::new("unique_fire", t, what);
    let mut verdict = Verdict {
        findings: vec![
            ("never_early", Finding::Held { checked: 9 }),
            ("unique_fire", Finding::Violated(vec![violation(2_000_000), violation(1_500_000)])),
            ("lease_exclusivity", Finding::NotApplicable { needs: "the log" }),
        ],
    };
    verdict.explain(history);
    let facts = RunDetails {
        replay: Some("campanile-sim replay --seed 7".into()),
        simulated_ms: Some(60_000),
        real_ms: Some(200),
        cpu_ms: None,
        ..RunDetails::default()
    };
    Summary::new(history, &verdict, facts)
}

#[test]
fn html_page_is_self_contained_and_escapes_names() {
    let history = history();
    let page = html(&history, &summary(&history, "</script><script>alert(1)</script>"));
    for forbidden in ["http://", "https://", "<b>", "<link", "src=", "alert(1)</script>"] {
        let allowed = "http://www.w3.org/2000/svg";
        assert!(!page.replace(allowed, "").contains(forbidden), "{forbidden}");
    }
    // A scenario name that looks like a placeholder is not substituted.
    assert!(page.contains("&amp; {{script}}, seed 7 · Campanile</title>"));
    let data = page.split_once("type=\"application/json\">").unwrap().1.split_once("</script>").unwrap().0;
    let data: serde_json::Value = serde_json::from_str(data).unwrap();
    assert_eq!(data["violations"][0]["t"], 1_500_000);
    assert_eq!(data["replay"], "campanile-sim replay --seed 7");
}

#[test]
fn text_begins_with_the_violations_and_ends_with_the_replay_command() {
    let mut history = history();
    let planned = PlannedFault { at: Millis(0), duration: None, fault: Fault::LeaderInMinority };
    history.events = vec![
        Timed { t: 1_000_000, event: Event::FaultBegins { id: 0, planned, nodes: vec![NodeId(1)] } },
        Timed { t: 1_800_000, event: Event::FaultEnds { id: 0 } },
    ];
    let text = text(&summary(&history, "fired twice"));
    assert_eq!(
        text.lines().skip(2).take(5).map(str::trim).collect::<Vec<_>>(),
        [
            "VIOLATED    unique_fire, 2 times. An occurrence becomes one run at most, and no attempt is sent twice.",
            "at 1.500 s: fired twice",
            "recent faults: leader_in_minority on node 1 from 1.000 to 1.800 s",
            "at 2.000 s: fired twice",
            "recent faults: leader_in_minority on node 1 from 1.000 to 1.800 s",
        ]
    );
    for line in [
        "held        never_early",
        "skipped     1 of 3 checkers do not apply",
        "60.0 s simulated in 0.20 s, 300x real time",
        "VIOLATED: unique_fire, first unique_fire at 1.500 s.",
    ] {
        assert!(text.contains(line), "{line}\n{text}");
    }
    assert_eq!(text.lines().last().unwrap(), "Replay: campanile-sim replay --seed 7");
}

#[test]
fn summary_round_trips_through_json() {
    let history = history();
    let summary = summary(&history, "fired twice");
    let json = serde_json::to_string(&summary).unwrap();
    assert_eq!(serde_json::from_str::<Summary>(&json).unwrap(), summary);
}

#[test]
fn junit_counts_and_escapes() {
    let cases = [
        Case { name: "good".into(), seconds: 0.5, ..Case::default() },
        Case { name: "bad".into(), failure: Some(("a < b & \"c\"\n\u{1}".into(), "all".into())), ..Case::default() },
        Case { name: "skipped".into(), skipped: Some("needs x".into()), ..Case::default() },
    ];
    assert_eq!(
        junit("s", &cases),
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites>\n\
         <testsuite name=\"s\" tests=\"3\" failures=\"1\" skipped=\"1\" time=\"0.500\">\n\
         <testcase classname=\"s\" name=\"good\" time=\"0.500\"/>\n\
         <testcase classname=\"s\" name=\"bad\" time=\"0.000\">\
         <failure message=\"a &lt; b &amp; &quot;c&quot;&#10;\u{fffd}\">all</failure></testcase>\n\
         <testcase classname=\"s\" name=\"skipped\" time=\"0.000\"><skipped message=\"needs x\"/></testcase>\n\
         </testsuite>\n</testsuites>\n"
    );
}
