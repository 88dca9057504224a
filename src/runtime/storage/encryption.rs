//! Loads the keys for encryption at rest from files or from the environment.

pub use dunlin_host::settings::KEY_VARIABLE;
use dunlin_host::text::{decoded, read_binary};
use dunlin_store::{Encryption, SecretKey};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

/// The size of a key file that is not text.
const RAW_KEY_BYTES: usize = 32;

/// The current key, plus the previous key during a rotation.
const MAX_KEYS: usize = 2;

/// Mode bits that make a key file readable by its group or by everyone. This only causes a warning, because container
/// secrets are often mounted that way.
const READABLE_BY_OTHERS: u32 = 0o044;

/// An error in loading the encryption keys.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EncryptionKeyError {
    /// A key file cannot be read.
    #[error("cannot read the encryption key file {}: {detail}", file.display())]
    Unreadable {
        /// The file's path.
        file: PathBuf,
        /// The operating system's error message.
        detail: String,
    },
    /// A key was given in place of a path, so the message leaves it out.
    #[error("expected the path of an encryption key file, but got what looks like a key; save it in a file")]
    KeyAsPath,
    /// A file does not contain a valid key.
    #[error("the encryption key file {} does not contain a key; expected 32 random bytes (not text) or 64 \
     hexadecimal digits", .0.display())]
    BadFile(PathBuf),
    /// The environment variable is malformed. Its value is secret and is left out of the message.
    #[error("environment variable {KEY_VARIABLE}: expected one or two keys of 64 hexadecimal digits")]
    BadVariable,
    /// Both the setting and the environment variable are set.
    #[error("both storage.encryption_key_file and {KEY_VARIABLE} are set; use only one of them")]
    ConflictingSources,
}

/// Loads the keys from `files` or from `variable`. Returns `None` if neither is given.
///
/// An empty variable is an error, so that a missing secret cannot silently create an unencrypted data directory.
pub fn encryption(files: &[PathBuf], variable: Option<&str>) -> Result<Option<Encryption>, EncryptionKeyError> {
    let master_keys = match (files.is_empty(), variable) {
        (true, None) => return Ok(None),
        (false, Some(_)) => return Err(EncryptionKeyError::ConflictingSources),
        (true, Some(text)) => keys_from_variable(text)?,
        (false, None) => files.iter().map(key_from_file).collect::<Result<_, _>>()?,
    };
    Ok(Some(Encryption { master_keys, fresh_data_key: SecretKey::new(rand::random()) }))
}

/// Returns the value of [`KEY_VARIABLE`]. Invalid UTF-8 is replaced, so it fails to parse later.
pub fn key_variable() -> Option<String> {
    std::env::var_os(KEY_VARIABLE).map(|text| text.to_string_lossy().into_owned())
}

fn keys_from_variable(text: &str) -> Result<Vec<SecretKey>, EncryptionKeyError> {
    // Check the length, because 32 digits would be accepted as a raw 32-byte key.
    let key =
        |text: &str| Some(text).filter(|text| text.len() == 64).and_then(|text| SecretKey::parse(text.as_bytes()));
    let keys: Option<Vec<SecretKey>> = text.split(',').map(|text| key(text.trim())).collect();
    keys.filter(|keys| keys.len() <= MAX_KEYS).ok_or(EncryptionKeyError::BadVariable)
}

fn key_from_file(file: &PathBuf) -> Result<SecretKey, EncryptionKeyError> {
    let unreadable = |error: io::Error| {
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        if name.split(|digit: char| !digit.is_ascii_hexdigit()).any(|digits| digits.len() >= RAW_KEY_BYTES) {
            EncryptionKeyError::KeyAsPath
        } else {
            EncryptionKeyError::Unreadable { file: file.clone(), detail: error.to_string() }
        }
    };
    let mut bytes = read_binary(file).map_err(unreadable)?;
    // A raw key can start like a byte-order mark.
    if bytes.len() != RAW_KEY_BYTES {
        bytes = io::read_to_string(decoded(bytes.as_slice(), None)).unwrap_or_default().trim().into();
    }
    let mode = std::fs::metadata(file).map_err(unreadable)?.permissions().mode();
    if mode & READABLE_BY_OTHERS != 0 {
        let file = file.display();
        let mode = format!("{:04o}", mode & 0o7777);
        tracing::warn!(%file, mode, "the encryption key file is readable by other users; run chmod 600 {}", dunlin_api::shell_word(&file));
    }
    SecretKey::parse(&bytes).ok_or_else(|| EncryptionKeyError::BadFile(file.clone()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_loaded_from_files_or_the_environment() {
        let directory = tempfile::tempdir().unwrap();
        let file = |name: &str, bytes: &[u8]| {
            let path = directory.path().join(name);
            std::fs::write(&path, bytes).unwrap();
            path
        };
        let (digits, other) = ("0f".repeat(32), "1e".repeat(32));
        let (raw, hex) = (file("raw", &[0x0f; 32]), file("hex", format!("{other}\n").as_bytes()));
        let keys = |files: &[PathBuf], variable: Option<&str>| {
            encryption(files, variable).map(|found| found.unwrap().master_keys)
        };
        let both = vec![SecretKey::new([0x0f; 32]), SecretKey::new([0x1e; 32])];
        assert_eq!(keys(&[raw.clone(), hex], None), Ok(both.clone()));
        assert_eq!(keys(&[], Some(&format!("{digits}, {other}"))), Ok(both));
        assert!(encryption(&[], None).unwrap().is_none());
        assert_eq!(keys(&[raw], Some(&digits)), Err(EncryptionKeyError::ConflictingSources));
        let utf16 = Vec::from_iter(format!("\u{feff}{other}\r\n").encode_utf16().flat_map(u16::to_le_bytes));
        assert_eq!(keys(&[file("utf16", &utf16)], None), Ok(vec![SecretKey::new([0x1e; 32])]));
        let marked: [u8; 32] = utf16[..32].try_into().unwrap();
        assert_eq!(keys(&[file("marked", &marked)], None), Ok(vec![SecretKey::new(marked)]));
        assert_eq!(keys(&[directory.path().join(&digits)], None), Err(EncryptionKeyError::KeyAsPath));
        let short = file("short", b"0f0f");
        assert_eq!(keys(std::slice::from_ref(&short), None), Err(EncryptionKeyError::BadFile(short)));
        let three = [digits.as_str(); 3].join(",");
        for wrong in [
            "",
            "x",
            "0f0f",
            &"0f".repeat(16),
            &"x".repeat(64),
            three.as_str(),
            &format!("{digits},"),
            &format!("{digits},x"),
        ] {
            let error = encryption(&[], Some(wrong)).unwrap_err();
            assert_eq!(error, EncryptionKeyError::BadVariable);
            assert!(!error.to_string().contains(&digits));
        }
    }
}
