//! Counts the instructions per operation of each case. Run it with `just instructions`.
//!
//! The program runs itself twice under valgrind for each case, with different numbers of operations, and divides the
//! difference by the number of additional operations. This cancels out the cost of setup.
//!
//! Instruction counts exclude cache misses and kernel work, but they do not depend on the load of the machine.

mod counts;
mod valgrind;

use clap::Parser;
use counts::{Counts, Toolchain};
use micro::{Case, cases};
use std::collections::BTreeMap;
use std::process::ExitCode;

#[derive(Debug, Parser)]
#[command(about = "Count instructions per operation and compare them with the accepted baseline")]
struct Arguments {
    /// Run only the cases whose label contains this text.
    filter: Option<String>,
    /// Print JSON instead of a table.
    #[arg(long)]
    json: bool,
    /// Save the counts as the new baseline in counts.json.
    #[arg(long, conflicts_with = "filter")]
    accept: bool,
    /// Only run this many operations of the case whose label equals the filter, for use with a profiler.
    #[arg(long, requires = "filter")]
    operations: Option<u32>,
    /// Cargo passes this flag to every benchmark.
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let done = match (arguments.operations, &arguments.filter) {
        (Some(operations), Some(label)) => operate(label, operations),
        _ => count(&arguments),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn operate(wanted: &str, operations: u32) -> Result<(), String> {
    let case = cases().find(|case| case.label() == wanted).ok_or_else(|| format!("no case is labeled {wanted}"))?;
    let mut operation = case.prepare();
    (0..operations).for_each(|_| operation());
    Ok(())
}

fn count(arguments: &Arguments) -> Result<(), String> {
    let toolchain = Toolchain::current()?;
    let accepted = Counts::accepted()?;
    let wanted = |case: &&Case| arguments.filter.as_ref().is_none_or(|filter| case.label().contains(filter));
    if !arguments.json {
        toolchain.differences(&accepted.toolchain).for_each(|difference| println!("{difference}"));
        println!("{:<52} {:>13} {:>13}", "case", "now", "accepted");
    }
    let mut instructions = BTreeMap::new();
    for case in cases().filter(wanted) {
        let (label, now) = (case.label(), valgrind::instructions(case)?);
        if !arguments.json {
            println!("{}", counts::row(&label, now, accepted.instructions.get(&label).copied()));
        }
        instructions.insert(label, now);
    }
    if instructions.is_empty() {
        return Err("no case matches the filter".to_owned());
    }
    let counts = Counts { toolchain, instructions };
    if arguments.json {
        println!("{}", counts.json()?);
    } else {
        println!("{}", counts.verdict(&accepted));
    }
    if arguments.accept { counts.accept() } else { Ok(()) }
}
