//! Checks the files in `stories/`. A story is a short scenario in which one rare event happens and nothing is lost,
//! which makes it a good introduction to the cluster's behavior. `make stories` runs them.

use std::collections::BTreeSet;

use campanile_seam::sim::Mark;

use super::read;

/// Coverage marks that no short scenario can hit.
const MARKS_WITHOUT_STORY: [&str; 1] = ["outcome_after_fence"];

#[test]
fn every_mark_has_a_short_story() {
    let mut covered: BTreeSet<String> = MARKS_WITHOUT_STORY.map(str::to_owned).into();
    for entry in std::fs::read_dir("stories").expect("the `stories` directory exists") {
        let path = entry.expect("the directory entry is readable").path();
        let story = read(&path).unwrap_or_else(|error| panic!("{error}"));
        let lines = std::fs::read_to_string(&path).expect("the story is readable").lines().count();
        assert!(lines <= 15 && !story.about.is_empty(), "{} must have an `about` and at most 15 lines", path.display());
        let name = path.file_stem().and_then(|name| name.to_str()).unwrap_or_default().to_owned();
        assert!(story.expect.marks.contains(&name), "{} must expect the mark that it is named after", path.display());
        covered.extend(story.expect.marks);
    }
    let marks: BTreeSet<String> = Mark::ALL.iter().map(|mark| mark.name().to_owned()).collect();
    assert_eq!(covered, marks);
}
