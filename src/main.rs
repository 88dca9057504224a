//! The `dunlin` binary. All commands are implemented in `dunlin_cli`.

use mimalloc::MiMalloc;
use std::process::ExitCode;

/// mimalloc saves about 10% of the CPU time of a GET compared with the system allocator.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> ExitCode {
    dunlin_cli::main()
}
