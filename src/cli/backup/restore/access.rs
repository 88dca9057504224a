//! The credentials with which a restore reaches the cluster.
//!
//! Each attempt has a random token. A restore of users can end the access of its operator, so the token of such a restore is
//! saved on this machine until it is complete. The same command can then continue, but a reader of the backup cannot.

use crate::backup::Restore;
use crate::data::session::Session;
use crate::process::exit::usage;
use crate::process::state::StateLock;
use anyhow::{Result, bail};
use dunlin_client::{Method, Request};
use dunlin_service::auth::BearerToken;
use std::fs;
use std::io::{self, ErrorKind};

pub(in crate::backup) struct Access {
    /// Identifies the backup and the prefix, also when the command is repeated.
    pub(in crate::backup) id: String,
    /// An admin's session, which can also read the keys of unfinished restores.
    pub(in crate::backup) session: Session,
    /// Becomes valid with the marker of the restore.
    pub(super) token: BearerToken,
    /// A restore also works without this file.
    token_file: io::Result<StateLock>,
}

impl Access {
    /// Uses the operator's credentials, or else the token of an interrupted attempt that began with them. Fails if
    /// that attempt is still running on this machine.
    pub(in crate::backup) async fn open(options: &Restore, id: String) -> Result<Access> {
        let operator = options.cluster.session().map_err(usage)?.reading_restores();
        let probe = || Request::raw(Method::GET, "/admin/restore");
        let probed = operator.fetch(probe()).await;
        let cluster = operator.client().cluster_id().map(|id| id.to_string()).unwrap_or_default();
        let name =
            blake3::Hash::from(operator.derive_secret(blake3::hash(format!("{cluster} {id}").as_bytes()).as_bytes())?);
        let token_file = StateLock::in_state_directory("restores", name);
        if !options.dry_run && token_file.as_ref().is_err_and(|error| error.kind() == ErrorKind::ResourceBusy) {
            bail!("another command is restoring this backup; wait for it, or stop it first");
        }
        let Err(error) = probed else {
            return Ok(Access { token: BearerToken::for_restore(&id), id, session: operator, token_file });
        };
        let saved =
            token_file.as_ref().ok().and_then(|lock| BearerToken::parse(&io::read_to_string(lock.file()).ok()?));
        let Some(token) = saved else { return Err(error) };
        let session = operator.with_token(token.reveal())?;
        session.fetch(probe()).await.map_err(|_| error)?;
        Ok(Access { id, session, token, token_file })
    }

    /// Saves the token in a file that only this user can read.
    pub(super) fn save_token(&self) -> io::Result<()> {
        let lock = self.token_file.as_ref().map_err(|error| io::Error::other(error.to_string()))?;
        lock.write_secret(&self.token.reveal())
    }

    /// Removes the file of a token that has ended, if there is one.
    pub(super) fn forget_token(&self) {
        if let Ok(lock) = &self.token_file {
            let _ = fs::remove_file(lock.path());
        }
    }
}
