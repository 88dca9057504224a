//! Clients of locks and of idempotency keys. They run the shipped code of [`dunlin_core::locks`] and
//! [`dunlin_core::client`]. A request ends with the process that serves it.

mod clients;
mod lock_keys;
mod locks;
mod repeats;
mod shared;

pub(crate) use clients::ServiceClients;
pub(crate) use lock_keys::SimKeys;
pub(crate) use repeats::REPEATS_PREFIX;
