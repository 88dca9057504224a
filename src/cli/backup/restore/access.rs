//! The credentials with which a restore reaches the cluster.
//!
//! Each attempt has a random token. A restore of users can end the access of its operator, so the token of such a restore is
//! saved on this machine until it is complete. The same command can then continue, but a reader of the backup cannot.

use crate::backup::Restore;
use crate::data::session::Session;
use crate::process::exit::usage;
use crate::process::state::state_directory;
use anyhow::Result;
use dunlin_client::{Method, Request};
use dunlin_service::auth::BearerToken;
use std::fs::{self, DirBuilder};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use tempfile::NamedTempFile;

pub(in crate::backup) struct Access {
    /// Identifies the backup and the prefix, also when the command is repeated.
    pub(in crate::backup) id: String,
    /// An admin's session, which can also read the keys of unfinished restores.
    pub(in crate::backup) session: Session,
    /// Becomes valid with the marker of the restore.
    pub(super) token: BearerToken,
    token_file: Option<PathBuf>,
}

impl Access {
    /// Uses the operator's credentials, or else the token of an interrupted attempt that began with them.
    pub(in crate::backup) async fn open(options: &Restore, id: String) -> Result<Access> {
        let operator = options.cluster.session().map_err(usage)?.reading_restores();
        let probe = || Request::raw(Method::GET, "/admin/restore");
        let probed = operator.fetch(probe()).await;
        let cluster = operator.client().cluster_id().map(|id| id.to_string()).unwrap_or_default();
        let name =
            blake3::Hash::from(operator.derive_secret(blake3::hash(format!("{cluster} {id}").as_bytes()).as_bytes())?);
        let token_file = state_directory().map(|state| state.join("restores").join(name.to_hex().as_str()));
        let Err(error) = probed else {
            return Ok(Access { token: BearerToken::for_restore(&id), id, session: operator, token_file });
        };
        let saved = token_file.as_ref().and_then(|path| BearerToken::parse(&fs::read_to_string(path).ok()?));
        let Some(token) = saved else { return Err(error) };
        let session = operator.with_token(token.reveal())?;
        session.fetch(probe()).await.map_err(|_| error)?;
        Ok(Access { id, session, token, token_file })
    }

    /// Saves the token in a file that only this user can read.
    pub(super) fn save_token(&self) -> io::Result<()> {
        let path = self.token_file.as_deref();
        let (path, directory) =
            path.zip(path.and_then(|path| path.parent())).ok_or_else(|| io::Error::other("HOME is not set"))?;
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        let mut file = NamedTempFile::new_in(directory)?;
        file.write_all(self.token.reveal().as_bytes())?;
        file.persist(path)?.sync_all()
    }

    /// Removes the file of a token that has ended, if there is one.
    pub(super) fn forget_token(&self) {
        if let Some(path) = &self.token_file {
            let _ = fs::remove_file(path);
        }
    }
}
