//! `dunlin shell`: a prompt for keys and transactions.

use super::connection::ConnectionArgs;
use super::session::Session;
use crate::cli::process::block_on::{block_on, cannot_start};
use crate::cli::process::exit::Failure;
use crate::cli::process::stdout::print;
use liner::{BasicCompleter, Context, Prompt};
use std::io::{self, ErrorKind, IsTerminal};
use std::ops::ControlFlow;

/// The words that the Tab key completes.
const COMMANDS: &[&str] = &["get", "put", "delete", "list", "begin", "rollback", "commit", "help", "exit"];

/// Read and write keys at a prompt, with nested transactions
///
/// The commands are get, put, delete, list, begin, rollback, commit, help and exit. Transactions need strong keys.
///
/// If standard input is not a terminal, it is read as a script. The first failed command then ends the script with exit
/// status 1. A transaction that is open at the end is discarded.
#[derive(clap::Args)]
pub(crate) struct Shell {
    #[command(flatten)]
    connection: ConnectionArgs,
}

impl Shell {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let run = async {
            let mut session = Session::new(self.connection.connect().await?);
            let result =
                if io::stdin().is_terminal() { prompt(&mut session).await } else { script(&mut session).await };
            if session.abort().await {
                eprintln!("dunlin: the open transaction was discarded");
            }
            result
        };
        block_on(run).map_err(|error| cannot_start(&error))?
    }
}

async fn prompt(session: &mut Session) -> Result<(), Failure> {
    let failed = |error: io::Error| Failure::new(format!("cannot read from the terminal: {error}"));
    let mut editor = Context::new();
    let mut completer = BasicCompleter::new(COMMANDS.to_vec());
    eprintln!("Type `help` for the commands.");
    loop {
        let prompt = if session.depth() == 0 { "dunlin> ".into() } else { format!("dunlin[{}]> ", session.depth()) };
        let line = match editor.read_line(Prompt::from(prompt), None, &mut completer) {
            Ok(line) => line,
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(()),
            Err(error) => return Err(failed(error)),
        };
        if !line.trim().is_empty() {
            editor.history.push(line.as_str().into()).map_err(failed)?;
        }
        match execute(session, &line).await {
            Ok(ControlFlow::Break(())) => return Ok(()),
            Ok(ControlFlow::Continue(())) => {}
            Err(failure) => eprintln!("error: {failure}"),
        }
    }
}

/// Stops at the first failure, because the commands after it could commit half of a transaction.
async fn script(session: &mut Session) -> Result<(), Failure> {
    for (number, line) in (1..).zip(io::stdin().lines()) {
        let line = line.map_err(|error| Failure::new(format!("cannot read line {number}: {error}")))?;
        if execute(session, &line)
            .await
            .map_err(|failure| Failure::new(format!("line {number}: {failure}")))?
            .is_break()
        {
            break;
        }
    }
    Ok(())
}

async fn execute(session: &mut Session, line: &str) -> Result<ControlFlow<()>, Failure> {
    let words = shlex::split(line).ok_or_else(|| Failure::new("the line has an unclosed quote"))?;
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    if matches!(words.as_slice(), ["exit" | "quit"]) {
        return Ok(ControlFlow::Break(()));
    }
    print(&session.execute(&words).await.map_err(|error| Failure::new(error.to_string()))?).map(ControlFlow::Continue)
}
