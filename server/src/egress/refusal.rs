//! Why a receiver has not taken a notification.

use campanile_model::Millis;

#[derive(Clone, Debug)]
pub struct Refusal {
    pub error: String,
    /// How long the receiver has asked to wait.
    pub wait: Option<Millis>,
    /// Whether it would refuse the same message again, and may still take the next.
    pub is_final: bool,
}

/// The recipients who have not taken a message.
pub type Refusals = Vec<(String, Refusal)>;

impl Refusal {
    pub fn of_each(&self, recipients: &[String]) -> Refusals {
        recipients.iter().map(|recipient| (recipient.clone(), self.clone())).collect()
    }
}

impl From<String> for Refusal {
    fn from(error: String) -> Self {
        Self { error, wait: None, is_final: false }
    }
}
