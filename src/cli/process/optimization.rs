//! Tells users that a binary is slow because it was built without optimization.

const WARNING: &str =
    "this binary is not optimized; for load and benchmarks, use `cargo run --release` or `cargo build --release`";

/// Returns a one-line warning if this binary is not optimized.
pub(crate) fn warning() -> Option<&'static str> {
    warning_for(env!("BUILD_OPT_LEVEL"))
}

fn warning_for(opt_level: &str) -> Option<&'static str> {
    if opt_level == "0" { Some(WARNING) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_level_zero_has_a_warning() {
        assert_eq!(warning_for("0"), Some(WARNING));
        for level in ["1", "2", "3", "s", "z"] {
            assert_eq!(warning_for(level), None);
        }
    }
}
