//! The `token_replacements` family (level 16): secrets that replace those in the nodes' token files.
//!
//! | Key | Value |
//! |---|---|
//! | the token's name | `Replacement` |

use campanile_model::Replacement;

use super::keys::with_partition;
use super::rows::{get, put};
use crate::engine::{Family, Read};
use crate::error::StoreResult;
use crate::overlay::Overlay;

pub const TOKEN_REPLACEMENTS: Family = Family::lazy("token_replacements");

pub(crate) fn token_replacement(read: &dyn Read, name: &str) -> StoreResult<Option<Replacement>> {
    get(read, TOKEN_REPLACEMENTS, &with_partition(name.as_bytes()))
}

pub(crate) fn put_token_replacement(overlay: &mut Overlay, name: &str, row: &Replacement) {
    put(overlay, TOKEN_REPLACEMENTS, with_partition(name.as_bytes()), row);
}
