//! Writes the directory of a new cluster: the CA, and each node's certificate, settings and initial layout.

use super::plan::{Plan, PlannedNode};
use crate::process::paths::path_error;
use anyhow::{Result, anyhow};
use dunlin_core::control::AuthorityOrigin;
use dunlin_host::data_dir::layout_file::encode_layout_file;
use dunlin_host::settings::file_with;
use dunlin_host::tls::certificates::Authority;
use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, chown};
use std::path::Path;

/// The CA certificate, in the cluster directory and in each node directory. The cluster directory's copy is written
/// last, so its presence means that initialization finished.
pub(crate) const AUTHORITY_FILE: &str = "ca.pem";
/// The CA's private key, in the cluster directory and on the issuer node. It allows adding nodes to the cluster.
pub(crate) const AUTHORITY_KEY_FILE: &str = "ca-key.pem";
/// A node's configuration file.
pub(crate) const NODE_FILE: &str = "node.toml";
/// A node's certificate for peer connections.
pub(crate) const CERTIFICATE_FILE: &str = "certificate.pem";
/// The private key for [`CERTIFICATE_FILE`].
pub(crate) const KEY_FILE: &str = "key.pem";
/// The initial layout, in the cluster directory and in each node directory.
pub(crate) const LAYOUT_FILE: &str = "layout.json";
/// A file in the cluster directory that names the issuer, the node that accepts join tickets.
pub(crate) const ISSUER_FILE: &str = "issuer";
/// A node's optional HTTPS certificate.
pub(crate) const HTTP_CERTIFICATE_FILE: &str = "http.pem";
/// The private key for [`HTTP_CERTIFICATE_FILE`].
pub(crate) const HTTP_KEY_FILE: &str = "http-key.pem";
/// The secret that signs context tokens.
const SECRET_FILE: &str = "secret";
/// A node's data directory.
pub(crate) const DATA_DIRECTORY: &str = "data";
/// A marker in the data directory of a founding node, whose partitions need no bootstrap. The store removes it when it
/// first opens.
const GENESIS_FILE: &str = "genesis";

const WORLD_READABLE: u32 = 0o644;
const OWNER_ONLY: u32 = 0o600;
const OWNER_ONLY_DIRECTORY: u32 = 0o700;

/// Writes all files of the planned cluster into `directory`, which must be empty or absent.
pub(crate) fn create(plan: &Plan, directory: &Path) -> Result<()> {
    let layout = plan.layout()?;
    let layout = encode_layout_file(&layout).map_err(|error| anyhow!("cannot serialize the layout: {error}"))?;
    let holder = plan.nodes.iter().find(|node| plan.issuer.as_ref() == Some(&node.name));
    let origin = holder.map(|node| AuthorityOrigin { holder: node.id, rotations: 0 });
    let authority = Authority::generate_with_origin(plan.cluster, origin)?;
    let secret: [u8; 32] = rand::random();
    empty_directory(directory)?;
    for node in &plan.nodes {
        let home = directory.join(&node.name);
        let issued = authority.issue(node.id)?;
        make_directory(&home)?;
        write(&home.join(NODE_FILE), WORLD_READABLE, node_file(node, plan).as_bytes())?;
        write(&home.join(AUTHORITY_FILE), WORLD_READABLE, authority.certificate_pem().as_bytes())?;
        write(&home.join(CERTIFICATE_FILE), WORLD_READABLE, issued.certificate_pem.as_bytes())?;
        write(&home.join(KEY_FILE), OWNER_ONLY, issued.key_pem.as_bytes())?;
        write(&home.join(SECRET_FILE), OWNER_ONLY, &secret)?;
        write_https_files(&authority, &node.https_names, &home)?;
        write(&home.join(LAYOUT_FILE), WORLD_READABLE, layout.as_bytes())?;
        if plan.issuer.as_ref() == Some(&node.name) {
            write(&home.join(AUTHORITY_KEY_FILE), OWNER_ONLY, authority.key_pem().as_bytes())?;
        }
        make_directory(&home.join(DATA_DIRECTORY))?;
        let genesis = format!("{}\n", plan.cluster);
        write(&home.join(DATA_DIRECTORY).join(GENESIS_FILE), WORLD_READABLE, genesis.as_bytes())?;
        sync_directory(&home.join(DATA_DIRECTORY))?;
        sync_directory(&home)?;
    }
    write_cluster_files(plan, &layout, &authority, directory)
}

/// Writes one set of files that all nodes of the planned cluster use into `directory`, which must be empty or absent.
pub(super) fn create_shared(plan: &Plan, directory: &Path) -> Result<()> {
    let layout = plan.layout()?;
    let layout = encode_layout_file(&layout).map_err(|error| anyhow!("cannot serialize the layout: {error}"))?;
    let authority = Authority::generate(plan.cluster)?;
    let heading = format!(
        "Shared by all nodes of cluster {}. Set node.name, node.advertise_address and node.data_dir for each node.",
        plan.cluster
    );
    empty_directory(directory)?;
    write(&directory.join(NODE_FILE), WORLD_READABLE, file_with(&heading, &plan.shared_settings()).as_bytes())?;
    write(&directory.join(SECRET_FILE), OWNER_ONLY, &rand::random::<[u8; 32]>())?;
    let names: BTreeSet<String> = plan.nodes.iter().flat_map(|node| node.https_names.clone()).collect();
    write_https_files(&authority, &Vec::from_iter(names), directory)?;
    write_cluster_files(plan, &layout, &authority, directory)
}

fn write_https_files(authority: &Authority, names: &[String], directory: &Path) -> Result<()> {
    if names.is_empty() {
        return Ok(());
    }
    let issued = authority.issue_http(names)?;
    write(&directory.join(HTTP_CERTIFICATE_FILE), WORLD_READABLE, issued.certificate_pem.as_bytes())?;
    write(&directory.join(HTTP_KEY_FILE), OWNER_ONLY, issued.key_pem.as_bytes())
}

/// Writes the files at the top of the cluster directory, which completes it.
fn write_cluster_files(plan: &Plan, layout: &str, authority: &Authority, directory: &Path) -> Result<()> {
    if let Some(issuer) = &plan.issuer {
        write(&directory.join(ISSUER_FILE), WORLD_READABLE, format!("{issuer}\n").as_bytes())?;
    }
    write(&directory.join(LAYOUT_FILE), WORLD_READABLE, layout.as_bytes())?;
    write(&directory.join(AUTHORITY_KEY_FILE), OWNER_ONLY, authority.key_pem().as_bytes())?;
    write(&directory.join(AUTHORITY_FILE), WORLD_READABLE, authority.certificate_pem().as_bytes())?;
    sync_directory(directory)
}

/// Atomically replaces a file. Private keys are made readable only by their owner. Root gives the file to the owner of
/// the old one, or else of the directory.
pub(crate) fn replace_file(path: &Path, contents: &str) -> Result<()> {
    let mut fresh = path.as_os_str().to_owned();
    fresh.push(".new");
    let fresh = Path::new(&fresh);
    let is_key = path.file_name().is_some_and(|name| name.as_encoded_bytes().ends_with(KEY_FILE.as_bytes()));
    let mode = if is_key { OWNER_ONLY } else { WORLD_READABLE };
    // Remove any temporary file left by an interrupted attempt.
    let _ = fs::remove_file(fresh);
    write(fresh, mode, contents.as_bytes())?;
    // After `sudo`, the node must still be able to read its key.
    if rustix::process::geteuid().is_root()
        && let Ok(model) = fs::metadata(path).or_else(|_| fs::metadata(path.with_file_name(".")))
    {
        chown(fresh, Some(model.uid()), Some(model.gid())).map_err(path_error(fresh))?;
    }
    fs::rename(fresh, path).map_err(path_error(path))
}

pub(crate) fn read(path: &Path) -> Result<String> {
    dunlin_host::text::read_pem(path).map_err(|error| anyhow!("cannot read {}: {error}", path.display()))
}

fn node_file(node: &PlannedNode, plan: &Plan) -> String {
    let heading = format!(
        "Node {} ({}) of cluster {}, generated by dunlin cluster init.\n\
         Omitted settings use their defaults; see docs/reference/configuration.md.",
        node.name, node.id, plan.cluster
    );
    file_with(&heading, &node.settings(plan))
}

fn empty_directory(path: &Path) -> Result<()> {
    match fs::read_dir(path) {
        // The root of a mounted volume may have this entry.
        Ok(mut entries) => {
            match entries.find(|entry| !entry.as_ref().is_ok_and(|entry| entry.file_name() == "lost+found")) {
                None => Ok(()),
                Some(_) => Err(anyhow!(
                    "{} is not empty; refusing to overwrite it. After an interrupted run, empty it",
                    path.display()
                )),
            }
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            DirBuilder::new().recursive(true).mode(OWNER_ONLY_DIRECTORY).create(path).map_err(path_error(path))
        }
        Err(error) => Err(path_error(path)(error)),
    }
}

fn make_directory(path: &Path) -> Result<()> {
    DirBuilder::new().mode(OWNER_ONLY_DIRECTORY).create(path).map_err(path_error(path))
}

/// Creates and fsyncs a file. Fails if the file exists.
fn write(path: &Path, mode: u32, contents: &[u8]) -> Result<()> {
    let whole = || -> io::Result<()> {
        let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path)?;
        file.write_all(contents)?;
        file.sync_all()
    };
    whole().map_err(path_error(path))
}

fn sync_directory(path: &Path) -> Result<()> {
    File::open(path).and_then(|directory| directory.sync_all()).map_err(path_error(path))
}
