//! Reads a password from a terminal without showing it.

use std::io::{self, Read};
use std::os::fd::AsFd;

use nix::sys::termios::SpecialCharacterIndices::{VEOL, VINTR};
use nix::sys::termios::{LocalFlags, SetArg, tcgetattr, tcsetattr};

/// Linux cuts a longer line of a terminal.
const LINE_BYTES_MAX: usize = 4096;

/// Returns one line, with its end.
pub(super) fn read_hidden(mut terminal: impl Read + AsFd, prompt: &str) -> io::Result<Vec<u8>> {
    let original = tcgetattr(&terminal)?;
    let mut hidden = original.clone();
    // As a signal, Ctrl-C would leave the terminal without echo. So it ends the line instead.
    let interrupt = original.control_chars[VINTR as usize];
    hidden.control_chars[VEOL as usize] = interrupt;
    hidden.local_flags.remove(LocalFlags::ECHO | LocalFlags::ISIG);
    hidden.local_flags.insert(LocalFlags::ICANON);
    tcsetattr(&terminal, SetArg::TCSANOW, &hidden)?;
    eprint!("{prompt}: ");
    let mut line = vec![0; LINE_BYTES_MAX];
    let length = terminal.read(&mut line);
    // Drops further lines that were pasted, which the shell would run.
    tcsetattr(&terminal, SetArg::TCSAFLUSH, &original)?;
    eprintln!();
    line.truncate(length?);
    if line.last() == Some(&interrupt) {
        return Err(io::Error::other("the input was cancelled"));
    }
    if line.len() == LINE_BYTES_MAX {
        return Err(io::Error::other("the line is too long for a terminal: use a file"));
    }
    Ok(line)
}
