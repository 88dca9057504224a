//! `dunlin shell`: a prompt for keys and transactions.

use super::session::Session;
use crate::process::block_on::block_on;
use crate::process::lines::Lines;
use crate::process::shutdown::Signals;
use crate::process::stdout::print;
use crate::remote::connection::ConnectionArgs;
use anyhow::{Result, anyhow};
use rustix::termios;
use rustyline::completion::Completer;
use rustyline::error::ReadlineError;
use rustyline::history::DefaultHistory;
use rustyline::{CompletionType, Config, Context, Editor, Helper};
use std::io::{self, IsTerminal};
use std::ops::ControlFlow;
use std::sync::mpsc;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

/// The words that the Tab key completes.
const COMMANDS: &[&str] = &[
    "get",
    "put",
    "post",
    "patch",
    "delete",
    "increment",
    "touch",
    "list",
    "find",
    "begin",
    "rollback",
    "commit",
    "help",
    "exit",
];

/// Number of lines that the history keeps.
const MAX_HISTORY_LINES: usize = 1000;

/// A line of input, or `None` at its end.
type Line = io::Result<Option<String>>;

/// Read and write keys at a prompt, with nested transactions
///
/// The commands are get, put, post, patch, delete, increment, touch, list, find, begin, rollback, commit, help and exit.
/// Transactions need strong keys.
///
/// If standard input is not a terminal, it is read as a script. The first failed command then ends the script with exit
/// status 1. So does a transaction that is still open at the end, which is discarded. A line can have 16 MiB.
#[derive(clap::Args)]
pub(crate) struct Shell {
    #[command(flatten)]
    connection: ConnectionArgs,
}

/// Reads standard input on its own thread, so that the shell can handle signals while it waits for a line.
struct Input {
    prompts: mpsc::Sender<(String, oneshot::Sender<Line>)>,
}

impl Shell {
    pub(crate) fn run(self) -> Result<()> {
        block_on(self.run_session())?
    }

    async fn run_session(&self) -> Result<()> {
        let mut session = Session::new(self.connection.connect().await?);
        let no_handlers = |error| anyhow!("cannot install signal handlers: {error}");
        let mut signals = Signals::new().map_err(no_handlers)?;
        let result = if io::stdin().is_terminal() {
            let mut hangup = signal(SignalKind::hangup()).map_err(no_handlers)?;
            let mode = termios::tcgetattr(io::stdin())?;
            let result = tokio::select! {
                result = prompt(&mut session) => result,
                () = signals.next() => Err(anyhow!("interrupted")),
                _ = hangup.recv() => Err(anyhow!("the terminal was closed")),
            };
            // The editor may still be reading. Flushing keeps the rest of a paste from reaching the parent shell. This
            // fails only if the terminal is gone.
            let _ = termios::tcsetattr(io::stdin(), termios::OptionalActions::Flush, &mode);
            result
        } else {
            tokio::select! {
                result = script(&mut session) => result,
                () = signals.next() => Err(anyhow!("interrupted")),
            }
        };
        if session.abort().await {
            eprintln!("dunlin: the open transaction was discarded");
        }
        result
    }
}

impl Input {
    /// Starts the thread, on which `read` turns a prompt into the next line.
    fn start(mut read: impl FnMut(String) -> Line + Send + 'static) -> Input {
        let (prompts, requests) = mpsc::channel();
        let input = Input { prompts };
        std::thread::spawn(move || {
            // The receiver is gone only if the shell is exiting.
            for (prompt, line) in requests.iter() {
                let _ = line.send(read(prompt));
            }
        });
        input
    }

    /// Returns the next line, or `None` at the end of the input.
    async fn line(&self, prompt: String) -> Result<Option<String>> {
        let (sender, line) = oneshot::channel();
        // If the thread has exited, the sender is dropped, and waiting for the line fails.
        let _ = self.prompts.send((prompt, sender));
        let line = line.await.map_err(io::Error::other).and_then(|line| line);
        line.map_err(|error| anyhow!("cannot read the input: {error}"))
    }
}

/// Returns a reader with line editing and history. Ctrl-C discards the line.
fn editor() -> rustyline::Result<impl FnMut(String) -> Line> {
    // With bracketed paste, several pasted lines would become one command.
    let config = Config::builder().max_history_size(MAX_HISTORY_LINES)?.auto_add_history(true).bracketed_paste(false);
    let mut editor =
        Editor::<CommandCompleter, DefaultHistory>::with_config(config.completion_type(CompletionType::List).build())?;
    editor.set_helper(Some(CommandCompleter));
    Ok(move |prompt: String| match editor.readline(prompt.as_str()) {
        Ok(line) => Ok(Some(line)),
        Err(ReadlineError::Interrupted) => Ok(Some(String::new())),
        Err(ReadlineError::Eof) => Ok(None),
        // The editor drops the buffered input after an error, so the session must not continue with later lines.
        Err(ReadlineError::Io(error)) if error.kind() == io::ErrorKind::InvalidData => {
            Err(io::Error::other("the line is not valid UTF-8"))
        }
        Err(error) => Err(io::Error::other(error)),
    })
}

/// Completes the first word to one of [`COMMANDS`]. Elsewhere, the Tab key inserts a tab, which may have been pasted.
struct CommandCompleter;

impl Completer for CommandCompleter {
    type Candidate = &'static str;

    fn complete(&self, line: &str, cursor: usize, _: &Context<'_>) -> rustyline::Result<(usize, Vec<&'static str>)> {
        let word = line.get(..cursor).unwrap_or_default().trim_start();
        let completes = |command: &&str| !word.is_empty() && command.starts_with(word) && *command != word;
        let commands: Vec<_> = COMMANDS.iter().copied().filter(completes).collect();
        Ok(if commands.is_empty() { (cursor, vec!["\t"]) } else { (cursor - word.len(), commands) })
    }
}

impl rustyline::hint::Hinter for CommandCompleter {
    type Hint = String;
}
impl rustyline::highlight::Highlighter for CommandCompleter {}
impl rustyline::validate::Validator for CommandCompleter {}
impl Helper for CommandCompleter {}

async fn prompt(session: &mut Session) -> Result<()> {
    let input = Input::start(editor().map_err(|error| anyhow!("cannot read the input: {error}"))?);
    eprintln!("Type `help` for the commands.");
    loop {
        let prompt = if session.depth() == 0 { "dunlin> ".into() } else { format!("dunlin[{}]> ", session.depth()) };
        let Some(line) = session.wait_for(input.line(prompt)).await? else { return Ok(()) };
        match execute(session, &line).await {
            Ok(ControlFlow::Break(())) => return Ok(()),
            Ok(ControlFlow::Continue(())) => {}
            Err(failure) => eprintln!("error: {failure}"),
        }
    }
}

/// Stops at the first failure, because the commands after it could commit half of a transaction.
async fn script(session: &mut Session) -> Result<()> {
    let mut lines = Lines::new(io::stdin());
    let input = Input::start(move |_| lines.read());
    for number in 1_u64.. {
        let Some(line) = session.wait_for(input.line(String::new())).await? else { break };
        let at_line = |failure| anyhow!("line {number}: {failure}");
        if execute(session, &line).await.map_err(at_line)?.is_break() {
            return Ok(());
        }
    }
    if session.depth() > 0 { Err(anyhow!("the script ended without `commit`, `rollback` or `exit`")) } else { Ok(()) }
}

async fn execute(session: &mut Session, line: &str) -> Result<ControlFlow<()>> {
    let words = super::words::split(line).ok_or_else(|| anyhow!("the line has an unclosed quote"))?;
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    if matches!(words.as_slice(), ["exit" | "quit"]) {
        return Ok(ControlFlow::Break(()));
    }
    print(&session.execute(&words).await?).map(ControlFlow::Continue)
}
