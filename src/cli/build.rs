//! Passes the optimization level to the crate. `cfg!(debug_assertions)` does not reveal it, because a profile such as
//! `sim` has both optimization and assertions.

fn main() -> Result<(), std::env::VarError> {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-env=BUILD_OPT_LEVEL={}", std::env::var("OPT_LEVEL")?);
    Ok(())
}
