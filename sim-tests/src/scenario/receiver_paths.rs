//! The paths by which a task chooses how the fake receiver answers it.

/// Path prefixes that get a redirect to the rest of the path, on the same host or on another one.
pub const SAME_HOST_REDIRECT: &str = "/moved";
pub const OTHER_HOST_REDIRECT: &str = "/away";

/// The paths of the failing and slow receivers that the final phase uses, when all other receivers are healthy.
pub struct FinalPhasePaths {
    pub failing: &'static str,
    pub slow: &'static str,
}

pub const FINAL_PHASE_PATHS: FinalPhasePaths = FinalPhasePaths { failing: "/closing/failing", slow: "/closing/slow" };

/// A receiver behaviour, selected by the request path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Behavior {
    /// Responds with 200, except for injected random failures.
    Healthy,
    /// Reacts at random to half of the requests.
    Flaky,
    /// Responds to half of the requests as if overloaded, usually with `Retry-After`.
    Busy,
    /// Responds slowly, so that runs overlap.
    Slow,
    /// Fails nearly always.
    Failing,
    /// For the final phase: fails half of the requests with a retryable status.
    FinalPhaseFailing,
    /// For the final phase: takes most of a second to respond.
    FinalPhaseSlow,
    /// Sometimes responds with 410 Gone.
    Gone,
}

impl Behavior {
    pub fn for_path(path: &str) -> Self {
        match path {
            "/moods/flaky" => Self::Flaky,
            "/moods/busy" => Self::Busy,
            "/moods/slow" => Self::Slow,
            "/moods/failing" => Self::Failing,
            "/moods/gone" => Self::Gone,
            path if path == FINAL_PHASE_PATHS.failing => Self::FinalPhaseFailing,
            path if path == FINAL_PHASE_PATHS.slow => Self::FinalPhaseSlow,
            _ => Self::Healthy,
        }
    }
}

/// Returns whether the path of a URL makes the receiver redirect or misbehave.
pub fn has_scripted_path(url: &str) -> bool {
    let path = format!("/{}", url.splitn(4, '/').nth(3).unwrap_or_default());
    [SAME_HOST_REDIRECT, OTHER_HOST_REDIRECT].iter().any(|prefix| path.starts_with(prefix))
        || Behavior::for_path(path.split('?').next().unwrap_or_default()) != Behavior::Healthy
}
