//! The file `cluster.layout_file`, from which a node with an empty data directory starts.
//!
//! The node sends this layout to its peers, so it must notice corruption. Operators copy and reformat the file, so the
//! checksum covers the layout instead of the text.

use dunlin_model::ring::Layout;
use serde::Deserialize;
use serde::de::Error;

#[derive(Deserialize)]
struct Checksum {
    /// Absent in the files of release 0.2.0.
    layout_hash: Option<String>,
}

/// Returns the JSON object of `layout`, with the additional member `layout_hash`.
pub fn encode_layout_file(layout: &Layout) -> serde_json::Result<String> {
    let text = serde_json::to_string(layout)?;
    let members = text.strip_suffix('}').ok_or_else(|| serde_json::Error::custom("expected an object"))?;
    Ok(format!(r#"{members},"layout_hash":"{}"}}"#, hash_of(layout)))
}

/// Parses the file. Fails if the layout is invalid or does not match its hash.
pub(super) fn decode_layout_file(text: &str) -> serde_json::Result<Layout> {
    let layout: Layout = serde_json::from_str(text)?;
    let Checksum { layout_hash } = serde_json::from_str(text)?;
    let cause = match layout_hash {
        Some(hash) if hash != hash_of(&layout) => "the file is corrupt or was edited",
        // Peers adopt only later versions than their own, so the first version cannot spread.
        None if layout.version != 1 => "only layout version 1 may lack a hash",
        _ => return Ok(layout),
    };
    Err(Error::custom(format!(
        "{cause}; copy it from another node, or delete it and run `dunlin certs issue --node NAME --url URL`"
    )))
}

fn hash_of(layout: &Layout) -> String {
    format!("{:016x}", layout.hash())
}
