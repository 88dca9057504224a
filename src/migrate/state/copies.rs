//! Finds the contents of a state file, in the format of any release.
//!
//! Before cluster version 4, only some files had a checksum and a second copy. Release 0.3.0 added both to all others, but
//! kept the old format in the first copy, which release 0.2.0 may have replaced or deleted since.

use crate::context::{MigrateError, files};
use dunlin_host::data_dir::state_files::table::{FileSpec, Kind, LAYOUT_PROGRESS, LAYOUTS, Loss, POLICIES};
use dunlin_host::data_dir::state_files::without_checksum;
use dunlin_store::Disk;

/// The files whose two copies every release with checksums has written together.
const ALWAYS_COPIED: [FileSpec; 3] = [LAYOUTS, LAYOUT_PROGRESS, POLICIES];

/// The text of one copy.
#[derive(Debug, Clone, Copy)]
pub(super) enum Text<'a> {
    /// A JSON object with a valid checksum.
    Verified(&'a str),
    /// Text without a checksum.
    Plain(&'a str),
}

impl<'a> Text<'a> {
    pub(super) fn as_str(self) -> &'a str {
        let (Text::Verified(text) | Text::Plain(text)) = self;
        text
    }

    /// Returns `None` for a copy that does not match its checksum.
    fn of(bytes: &'a [u8]) -> Option<Self> {
        let text = str::from_utf8(bytes).ok()?.trim();
        if without_checksum(text).is_some() {
            return Some(Text::Verified(text));
        }
        let had_checksum = ["\"checksum\":", "\"state_file\":"].iter().any(|member| text.contains(member));
        (!had_checksum).then_some(Text::Plain(text))
    }
}

/// Returns the value of the most reliable copy that `parse` accepts. Returns `None` if the file does not exist, or is lost and
/// the node can do without it.
pub(super) fn load<T>(
    disk: &impl Disk,
    spec: &FileSpec,
    parse: impl Fn(Text<'_>) -> Option<T>,
) -> Result<Option<T>, MigrateError> {
    let [first, second] = spec.copies().map(|name| files::read(disk, &name));
    let copies = [first?, second?];
    let [first, second] = &copies;
    if first.is_none() && (second.is_none() || spec.kind == Kind::Removable) {
        return Ok(None);
    }
    let mut texts = Vec::from_iter(copies.iter().flatten().filter_map(|bytes| Text::of(bytes)));
    if spec.kind == Kind::Constant || ALWAYS_COPIED.contains(spec) {
        texts.sort_by_key(|text| matches!(text, Text::Plain(_)));
    }
    match texts.into_iter().find_map(parse) {
        None if spec.loss != Loss::Reset => Err(MigrateError::Damaged(spec.name.into())),
        value => Ok(value),
    }
}
