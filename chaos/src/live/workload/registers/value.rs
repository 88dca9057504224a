//! Encodes register values. Each value identifies its register and write, and starts with its own hash.

use crate::live::workload::records::{has_valid_hash, strip_hash, with_hash};
use bytes::Bytes;
use dunlin_sim::WriteId;

/// Returns the value for a write, extended by `padding` bytes.
pub(super) fn value_of(register: usize, write: WriteId, padding: usize) -> Bytes {
    with_hash(format!("{register} {} {}", write.0, ".".repeat(padding)).as_bytes())
}

/// Returns the write that produced `value`. Fails if the value is corrupt or belongs to another register.
pub(super) fn write_of(register: usize, value: &[u8]) -> Result<WriteId, String> {
    if !has_valid_hash(value) {
        return Err(format!("a corrupt value of {} bytes that was never written", value.len()));
    }
    let text = String::from_utf8_lossy(strip_hash(value));
    let mut words = text.split(' ').map(|word| word.parse::<usize>().ok());
    match (words.next().flatten(), words.next().flatten()) {
        (Some(own), Some(write)) if own == register => Ok(WriteId(write as u32)),
        _ => Err(format!("another key's value: {}", text.chars().take(20).collect::<String>())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_identifies_its_write_unless_corrupt_or_foreign() {
        let value = value_of(7, WriteId(41), 30);
        assert_eq!(write_of(7, &value), Ok(WriteId(41)));
        assert!(write_of(8, &value).unwrap_err().contains("another key's"));
        assert!(write_of(7, &value[..value.len() - 1]).unwrap_err().contains("corrupt"));
        assert!(write_of(7, b"").is_err());
    }
}
