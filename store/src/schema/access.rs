//! Tokens, roles and secrets. They are subspaces of `names`.
//!
//! | Key | Value |
//! |---|---|
//! | 8, 0, token | `AccessToken` |
//! | 9, 0, role | `Role` |
//! | 11, namespace, 0, name | `Secret` |

use campanile_model::{AccessToken, Role, Secret};

use super::names::NAMES;
use super::rows::{get, put};
use crate::engine::Read;
use crate::error::StoreResult;
use crate::overlay::Overlay;

pub(crate) fn token(read: &dyn Read, key: &[u8]) -> StoreResult<Option<AccessToken>> {
    get(read, NAMES, key)
}

pub(crate) fn secret(read: &dyn Read, key: &[u8]) -> StoreResult<Option<Secret>> {
    get(read, NAMES, key)
}

pub(crate) fn role(read: &dyn Read, key: &[u8]) -> StoreResult<Option<Role>> {
    get(read, NAMES, key)
}

pub(crate) fn put_token(overlay: &mut Overlay, key: Vec<u8>, token: &AccessToken) {
    put(overlay, NAMES, key, token);
}

pub(crate) fn put_secret(overlay: &mut Overlay, key: Vec<u8>, secret: &Secret) {
    put(overlay, NAMES, key, secret);
}

pub(crate) fn put_role(overlay: &mut Overlay, key: Vec<u8>, role: &Role) {
    put(overlay, NAMES, key, role);
}
