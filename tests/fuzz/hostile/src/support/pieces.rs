//! Packs several messages into one fuzz input.

/// Separates messages. MessagePack never uses 0xc1 as a type tag, so the pair rarely occurs in a message.
const SEPARATOR: [u8; 2] = [0xc1, 0xc1];

/// Splits an input into messages.
pub(crate) fn pieces(mut bytes: &[u8]) -> Vec<&[u8]> {
    let mut pieces = Vec::new();
    while let Some(end) = bytes.windows(SEPARATOR.len()).position(|window| window == SEPARATOR) {
        pieces.push(&bytes[..end]);
        bytes = &bytes[end + SEPARATOR.len()..];
    }
    pieces.push(bytes);
    pieces
}

/// Joins messages into one input.
pub(crate) fn joined(pieces: &[Vec<u8>]) -> Vec<u8> {
    pieces.join(&SEPARATOR[..])
}
