//! A password from a terminal, or from a program.

use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use std::io::{self, BufRead, ErrorKind, IsTerminal, Stdin};

/// The first line of standard input. A terminal does not show what is typed.
pub(super) fn read_password() -> io::Result<String> {
    let input = io::stdin();
    let silence = if input.is_terminal() { Some(Silence::begin(&input)?) } else { None };
    let mut line = String::new();
    let read = input.lock().read_line(&mut line);
    drop(silence);
    read?;
    let password = line.trim_end_matches(['\n', '\r']);
    if password.is_empty() { Err(ErrorKind::UnexpectedEof.into()) } else { Ok(password.to_owned()) }
}

/// While it lives, the terminal shows nothing.
struct Silence<'a> {
    terminal: &'a Stdin,
    before: Termios,
}

impl<'a> Silence<'a> {
    fn begin(terminal: &'a Stdin) -> io::Result<Self> {
        eprint!("password: ");
        let before = tcgetattr(terminal)?;
        let mut silent = before.clone();
        silent.local_modes.remove(LocalModes::ECHO);
        tcsetattr(terminal, OptionalActions::Flush, &silent)?;
        Ok(Self { terminal, before })
    }
}

impl Drop for Silence<'_> {
    fn drop(&mut self) {
        // A terminal that has gone away shows nothing either.
        let _ = tcsetattr(self.terminal, OptionalActions::Now, &self.before);
        eprintln!();
    }
}
