//! Recognizes the files that `dunlin import` cannot read, by their first line.

use super::open::BACKUP_MAGIC;

/// The first bytes of the output of `pg_dump`, `mysqldump`, `mariadb-dump` and the `.dump` command of SQLite.
const SQL_DUMP_STARTS: [&str; 7] = ["--\n", "--\r", "PGDMP", "-- MySQL dump", "-- MariaDB dump", "/*M!", "PRAGMA "];

/// What the input is, and what to do with it.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unsupported {
    #[error("the input is a cluster backup, not an export; use `dunlin restore`")]
    Backup,
    #[error(
        "the input is a spreadsheet (.xlsx, .xls, .ods) or a ZIP archive; save the sheet as CSV, or unpack the archive"
    )]
    Spreadsheet,
    #[error("the input is compressed; decompress it first, or use gzip")]
    Compressed,
    #[error(
        "the input is a Redis dump; load it into Redis, and export its keys as JSON lines such as \
         {{\"key\": \"a\", \"value\": \"b\"}}, with the seconds that a key has left as \"ttl\""
    )]
    RedisDump,
    #[error(
        "the input is an SQL dump; export one table with a header row, for example with \
         psql -c 'COPY users TO STDOUT WITH (HEADER)', and import that with --quotes text"
    )]
    SqlDump,
    #[error("the input is an SQLite database; export one table with sqlite3 -json FILE 'SELECT * FROM users'")]
    Sqlite,
    #[error(
        "the input has NUL bytes, so it is not CSV or JSON; for UTF-16 without a byte-order mark, pass --encoding utf-16le \
         or utf-16be, and to store a whole file, use `dunlin put`"
    )]
    Binary,
}

/// Fails if `start`, which has not been decoded, is the beginning of such a file.
pub(super) fn check_bytes(start: &[u8]) -> Result<(), Unsupported> {
    match start {
        _ if start.starts_with(&BACKUP_MAGIC) => Err(Unsupported::Backup),
        _ if start.starts_with(b"SQLite format 3\0") => Err(Unsupported::Sqlite),
        // A snapshot, and an append-only file
        _ if start.starts_with(b"REDIS00") || start.starts_with(b"*2\r") => Err(Unsupported::RedisDump),
        [b'P', b'K', 3, 4, ..] | [0xd0, 0xcf, 0x11, 0xe0, ..] => Err(Unsupported::Spreadsheet),
        // Zstandard, xz and bzip2
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0xfd, b'7', b'z', b'X', b'Z', ..] | [b'B', b'Z', b'h', _, b'1', b'A', ..] => {
            Err(Unsupported::Compressed)
        }
        _ => Ok(()),
    }
}

/// Like [`check_bytes`], for decoded text.
pub(super) fn check_text(start: &[u8]) -> Result<(), Unsupported> {
    if start.trim_ascii_end().ends_with(b" FROM stdin;")
        || SQL_DUMP_STARTS.iter().any(|known| start.starts_with(known.as_bytes()))
    {
        return Err(Unsupported::SqlDump);
    }
    if start.contains(&0) { Err(Unsupported::Binary) } else { Ok(()) }
}
