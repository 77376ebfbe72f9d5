//! Reads passwords from the terminal, without echo, or from standard input. A password is never an
//! argument, because every user of the machine can see those.

use super::Failure;
use super::output::print_notice;
use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, tcgetattr, tcsetattr};
use std::fs::File;
use std::io::{self, BufRead, IsTerminal, Read};
use std::path::Path;
use weir_admin::users::{PASSWORD_BYTES_MAX, check_password, password_too_long};
use weir_client::Secret;
use weir_net::text;

/// The most input that is read: enough to detect an overlong password, even in UTF-16.
const INPUT_BYTES_MAX: usize = 4 * PASSWORD_BYTES_MAX;

/// Prompts twice for a new password, or reads one line if standard input is not a terminal.
pub fn new_password(user: &str) -> Result<String, Failure> {
    if !io::stdin().is_terminal() {
        return line_of(io::stdin().lock());
    }
    let password = prompt_for(&format!("New password for {user}: "))?;
    match prompt_for("Repeat the password: ")? == password {
        true => Ok(password),
        false => Err(Failure::Failed("the two passwords differ; nothing was changed".into())),
    }
}

/// Reads the passphrase of a backup's keys from a file, or prompts for it.
pub fn passphrase(file: Option<&Path>) -> Result<String, Failure> {
    match file {
        Some(file) => Ok(Secret::File(file.into()).read_quietly()?),
        None if io::stdin().is_terminal() => prompt_for("Passphrase for the keys: "),
        None => Err(Failure::Failed(
            "the keys need a passphrase, but there is no terminal to prompt on: specify a file \
             that contains it with --passphrase-file"
                .into(),
        )),
    }
}

/// Like [`passphrase`], but prompts twice.
pub fn new_passphrase(file: Option<&Path>) -> Result<String, Failure> {
    let passphrase = passphrase(file)?;
    match file.is_some() || prompt_for("Repeat the passphrase: ")? == passphrase {
        true => Ok(passphrase),
        false => Err(Failure::Failed("the two passphrases differ; nothing was written".into())),
    }
}

fn line_of(input: impl BufRead) -> Result<String, Failure> {
    let mut bytes = Vec::new();
    let mut input = input.take(INPUT_BYTES_MAX as u64);
    let mut read = input.read_until(b'\n', &mut bytes);
    // In UTF-16, that byte is only half of a character, and not always of a line feed.
    if read.is_ok() && text::file_utf16(&bytes).is_some() {
        read = input.read_to_end(&mut bytes);
    }
    read.map_err(|error| format!("cannot read the password: {error}"))?;
    if bytes.len() == INPUT_BYTES_MAX {
        return Err(password_too_long().into());
    }
    let text = text::clean(&bytes).map_err(|why| format!("the password: {why}"))?;
    let password = checked(text.lines().next().unwrap_or_default())?;
    if let Some(oddity) = Secret::oddity(&password) {
        print_notice(&format!("warning: the password {oddity}\n"));
    }
    Ok(password)
}

fn checked(password: &str) -> Result<String, Failure> {
    check_password(password)?;
    Ok(password.into())
}

/// Prompts on the terminal, because standard input may hold the command's data.
pub fn prompt_for(prompt: &str) -> Result<String, Failure> {
    let missing = "a password is required, but there is no terminal to prompt on: set \
                   WEIR_PASSWORD_FILE to a file that contains it";
    let terminal = File::options().read(true).write(true).open("/dev/tty");
    let terminal = terminal.map_err(|_| Failure::Failed(missing.into()))?;
    let typed = typed(&terminal, prompt);
    print_notice("\n");
    checked(&typed.map_err(|error| format!("cannot read the password: {error}"))?)
}

/// Reads a line without echo. Signal keys are handled here instead of by the terminal, so that
/// Ctrl-C cannot leave echo switched off.
fn typed(mut terminal: &File, prompt: &str) -> io::Result<String> {
    let before = tcgetattr(terminal)?;
    let mut silent = before.clone();
    silent.local_modes -= LocalModes::ECHO | LocalModes::ICANON | LocalModes::ISIG;
    silent.special_codes[SpecialCodeIndex::VMIN] = 1;
    silent.special_codes[SpecialCodeIndex::VTIME] = 0;
    tcsetattr(terminal, OptionalActions::Flush, &silent)?;
    // Any earlier, a quick answer would be echoed and then discarded.
    print_notice(prompt);
    let mut keys = [0; 256];
    let mut line = Vec::new();
    let read = loop {
        match terminal.read(&mut keys) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => break Err(error),
            Ok(0) => break Ok(()),
            Ok(count) => match edit(&mut line, &keys[..count]) {
                Some(end) => break end,
                None => continue,
            },
        }
    };
    tcsetattr(terminal, OptionalActions::Now, &before)?;
    read?;
    String::from_utf8(line).map_err(|_| io::Error::other("it is not UTF-8"))
}

/// Applies keystrokes to the line. Returns the outcome once the line has ended.
fn edit(line: &mut Vec<u8>, keys: &[u8]) -> Option<io::Result<()>> {
    const INTERRUPT: u8 = 0x03;
    const END: u8 = 0x04;
    const ERASE_LINE: u8 = 0x15;
    for key in keys {
        match *key {
            b'\r' | b'\n' => return Some(Ok(())),
            INTERRUPT => return Some(Err(io::Error::other("interrupted"))),
            END if line.is_empty() => return Some(Ok(())),
            ERASE_LINE => line.clear(),
            0x08 | 0x7f => {
                // A character may be several bytes.
                while line.pop().is_some_and(|byte| byte & 0xc0 == 0x80) {}
            }
            key if line.len() < INPUT_BYTES_MAX => line.push(key),
            _ => {}
        }
    }
    None
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn keys_edit_a_hidden_line() {
        let mut line = Vec::new();
        assert!(edit(&mut line, "wrong\x15gru\u{308}ß\x7f\x7fün".as_bytes()).is_none());
        assert!(edit(&mut line, b"\r").unwrap().is_ok());
        assert_eq!(line, "gruün".as_bytes());
        assert!(edit(&mut line, b"\x03").unwrap().is_err());
    }

    #[test]
    fn a_line_of_standard_input_is_a_password() {
        let read = |bytes: &[u8]| line_of(bytes).ok();
        assert_eq!(read(b"wa ter \r\nmore\n").unwrap(), "wa ter ");
        assert_eq!(read("\u{feff}wasser".as_bytes()).unwrap(), "wasser");
        assert_eq!(read(b"\n"), None);
        for (bytes, is_taken) in [(4_096, true), (4_097, false), (100_000, false)] {
            let password = "x".repeat(bytes);
            let line = read(format!("{password}\r\n").as_bytes());
            assert_eq!(line, is_taken.then_some(password), "{bytes}");
        }
    }
}
