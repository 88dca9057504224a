//! Tells local paths from the locations that other programs accept in their place.

/// Returns whether `path` is a URL, or a remote location of scp, rclone or restic, such as `host:/backups`.
///
/// The file system would take it for a relative path, so a file that is meant to leave the machine would stay on it.
pub fn is_remote(path: &str) -> bool {
    may_be_remote(path) && path.split_once(':').is_some_and(|(host, rest)| rest.contains('/') || host.contains('@'))
}

/// Like [`is_remote`], but includes the forms that a file name can have too, such as `remote:bucket` and `\\host\share`.
pub fn may_be_remote(path: &str) -> bool {
    let Some((host, rest)) = path.split_once(':') else { return path.starts_with(r"\\") };
    let is_time_of_day =
        host.ends_with(|last: char| last.is_ascii_digit()) && rest.bytes().take_while(u8::is_ascii_digit).count() == 2;
    !host.contains('/') && !is_time_of_day
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn colon_marks_a_remote_location_only_after_a_scheme_or_host() {
        for remote in ["s3://bucket/x", "file:///x", "s3:host/bucket", "10.0.0.1:/x", "db1:9000/x", "ada@host:x"] {
            assert!(is_remote(remote), "{remote}");
        }
        for local in ["-", "x", "./s3://x", "/a:b/c", "user:1.json", "2027-01-03T14:05:00+01:00/x"] {
            assert!(!is_remote(local), "{local}");
            assert_eq!(may_be_remote(local), local == "user:1.json");
        }
        for remote in ["b2:bucket", "nas:", r"\\nas\share"] {
            assert!(may_be_remote(remote), "{remote}");
        }
    }
}
