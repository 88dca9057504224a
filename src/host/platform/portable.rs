//! The longer of the portable defaults.

use super::{ProcessIds, ProcessInfo};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::process::{Command, Stdio};
use std::sync::LazyLock;

/// Chunk size for writing zeros.
const ZERO_BYTES: usize = 1 << 20;

/// Extends `file` to `length` bytes by writing zeros.
pub(super) fn write_zeros(file: &File, length: u64) -> io::Result<()> {
    let zeros = vec![0; ZERO_BYTES];
    let mut at = file.metadata()?.len();
    while at < length {
        let piece = usize::try_from(length - at).unwrap_or(ZERO_BYTES).min(ZERO_BYTES);
        file.write_all_at(zeros.get(..piece).unwrap_or_default(), at)?;
        at += piece as u64;
    }
    Ok(())
}

/// Returns a random number that is constant within this process.
pub(super) fn process_nonce() -> u64 {
    static NONCE: LazyLock<u64> = LazyLock::new(rand::random);
    *NONCE
}

/// Describes a process by running `ps`, which takes a few milliseconds.
pub(super) fn process(pid: u32) -> Option<ProcessInfo> {
    let mut ps = Command::new("ps");
    ps.args(["-ww", "-o", "stat=", "-o", "rss=", "-o", "time=", "-o", "args=", "-p", &pid.to_string()]);
    let output = ps.env("LC_ALL", "C").stdin(Stdio::null()).output().ok()?;
    parse_ps_line(&String::from_utf8_lossy(&output.stdout))
}

/// Lists all processes by running `ps`, except for zombies and `ps` itself.
pub(super) fn process_table() -> io::Result<Vec<ProcessIds>> {
    let columns = ["-A", "-o", "pid=", "-o", "ppid=", "-o", "pgid=", "-o", "stat="];
    let ps = Command::new("ps").args(columns).stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
    let ps_pid = ps.id().cast_signed();
    let parse = |line: &str| {
        let mut ids = line.split_whitespace().map_while(|word| word.parse().ok());
        let process = ProcessIds { pid: ids.next()?, parent: ids.next()?, group: ids.next()? };
        (process.pid != ps_pid && !line.contains('Z')).then_some(process)
    };
    Ok(String::from_utf8_lossy(&ps.wait_with_output()?.stdout).lines().filter_map(parse).collect())
}

/// Parses `STATE KIB TIME COMMAND`. Returns `None` for a zombie.
fn parse_ps_line(line: &str) -> Option<ProcessInfo> {
    let (state, rest) = line.trim().split_once(' ').filter(|(state, _)| !state.starts_with('Z'))?;
    let (kibibytes, rest) = rest.trim_start().split_once(' ')?;
    let (time, command) = rest.trim_start().split_once(' ')?;
    let resident_bytes = kibibytes.parse::<u64>().ok()? << 10;
    Some(ProcessInfo {
        command: command.trim_start().to_owned(),
        is_stopped: state.starts_with('T'),
        cpu_seconds: parse_cpu_time(time)?,
        resident_bytes,
        peak_resident_bytes: resident_bytes,
        anonymous_bytes: resident_bytes,
    })
}

/// Parses `[DAYS-]HOURS:MINUTES:SECONDS` (Linux) or `MINUTES:SECONDS.FRACTION` (macOS) into seconds.
fn parse_cpu_time(text: &str) -> Option<f64> {
    let parts = text.rsplit([':', '-']).zip([1.0, 60.0, 3_600.0, 86_400.0]);
    parts.map(|(number, unit)| Some(number.parse::<f64>().ok()? * unit)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_of_ps_is_parsed_in_the_linux_and_macos_formats() {
        let parse = |line| parse_ps_line(line).map(|info| (info.cpu_seconds, info.resident_bytes, info.command));
        assert_eq!(parse("Ssl    2 1-01:02:03 dunlin serve\n"), Some((90_123.0, 2_048, "dunlin serve".into())));
        assert_eq!(parse("S+      4  125:01.50 /a  b/dunlin\n"), Some((7_501.5, 4_096, "/a  b/dunlin".into())));
        assert_eq!([parse("Z+ 0 0:00.00 <defunct>"), parse("")], [None, None]);
    }
}
