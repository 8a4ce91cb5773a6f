//! The id of a backup, which names its folder.

use campanile_model::Timestamp;

/// Returns the id of a backup, such as `20260131T020000.000Z-81923`: its time and its log index.
pub fn id_of(at: Timestamp, index: u64) -> String {
    let at = jiff::Timestamp::from_millisecond(at.as_millis()).unwrap_or_default();
    format!("{}-{index}", at.strftime("%Y%m%dT%H%M%S%.3fZ"))
}

/// Returns the log index in the id of a backup, or `None` for any other name.
pub fn index_in(id: &str) -> Option<u64> {
    let (time, index) = id.split_once("Z-")?;
    (time.len() == 19 && time.chars().all(|c| c.is_ascii_digit() || "T.".contains(c))).then(|| index.parse().ok())?
}
