//! Why a receiver has not taken a notification.

use campanile_model::Millis;

#[derive(Debug)]
pub struct Refusal {
    pub error: String,
    /// How long the receiver has asked to wait.
    pub wait: Option<Millis>,
    /// Whether it would refuse the same message again, and may still take the next.
    pub is_final: bool,
    /// The recipients of a mail for whom the server has said "later", while it took the mail for others.
    pub deferred: Vec<String>,
}

impl From<String> for Refusal {
    fn from(error: String) -> Self {
        Self { error, wait: None, is_final: false, deferred: Vec::new() }
    }
}
