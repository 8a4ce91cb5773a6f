//! Nodes embedded in a service.

mod apps;
mod faults;
mod functions;
mod handlers;
mod jobs;
mod node;
mod router;
mod schedules;
mod support;
mod workflows;

#[test]
fn the_readme_and_the_guide_show_the_example() {
    for page in [include_str!("../../../README.md"), include_str!("../../../docs/guide/rust.md")] {
        assert!(page.contains(include_str!("../../examples/app.rs")));
    }
}

#[test]
fn the_guide_quotes_the_service() {
    let service: Vec<&str> = include_str!("../../examples/service.rs").lines().map(str::trim).collect();
    let guide = include_str!("../../../docs/guide/embedding.md");
    let quotes = guide.split("\n## Testing").next().unwrap().split("```rust\n").skip(1);
    for line in quotes.flat_map(|rest| rest.lines().take_while(|line| *line != "```")) {
        assert!(service.contains(&line.trim()), "{line}");
    }
}
