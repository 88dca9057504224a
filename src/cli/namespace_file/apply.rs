//! `dunlin namespace apply`.

use super::difference::{Difference, Unlisted};
use super::file::NamespaceFile;
use super::force::ForceArgs;
use crate::process::exit::usage;
use crate::remote::admin::AdminArgs;
use anyhow::Result;
use dunlin_api::NamespaceChanges;
use dunlin_client::Method;
use serde::de::IgnoredAny;
use serde_json::json;
use std::path::PathBuf;

const PATH: &str = "/admin/namespaces";

#[derive(clap::Args)]
pub(crate) struct Apply {
    /// A TOML file, as `dunlin namespace export` prints it
    file: PathBuf,
    /// Check and print the changes, but do not make them
    #[arg(long)]
    dry_run: bool,
    /// Also remove the namespaces that are not in the file; their keys are not deleted
    #[arg(long)]
    prune: bool,
    #[command(flatten)]
    force: ForceArgs,
    #[command(flatten)]
    admin: AdminArgs,
}

impl Apply {
    pub(crate) fn run(self) -> Result<()> {
        let Apply { file, dry_run, prune, force, admin } = self;
        let file = NamespaceFile::load(&file).map_err(usage)?;
        let unlisted = if prune { Unlisted::Remove } else { Unlisted::Keep };
        let difference = Difference::new(&file, admin.request(Method::GET, PATH, None)?, unlisted).map_err(usage)?;
        admin.show(&difference, &difference.to_text())?;
        if let Some(first) = difference.kept.first() {
            let count = difference.kept.len();
            eprintln!("note: the file lacks {count} of the namespaces, such as {first:?}; --prune removes them");
        }
        let request = NamespaceChanges { dry_run, ..difference.request() };
        if request.namespaces.is_empty() && request.remove.is_empty() {
            return Ok(());
        }
        admin.request::<IgnoredAny>(Method::PATCH, &force.add_to(PATH), Some(json!(request).to_string()))?;
        eprintln!("{}", if dry_run { "dry run: the changes are valid, and were not made" } else { "applied" });
        Ok(())
    }
}
