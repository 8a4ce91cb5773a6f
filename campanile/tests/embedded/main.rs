//! Nodes embedded in a service. `tests/released` runs the tests that are kept as programs of a release.

mod handlers;
mod router;
mod support;

#[test]
fn the_readme_and_the_guide_show_the_example() {
    for page in [include_str!("../../../README.md"), include_str!("../../../docs/guide/rust.md")] {
        assert!(page.contains(include_str!("../../examples/app.rs")));
    }
}
