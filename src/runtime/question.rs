//! Asks the operator to confirm a destructive action.
//!
//! Without a terminal the answer is no, so a script neither hangs nor agrees by accident. It must pass `--yes`.

use std::io::{self, BufRead, IsTerminal, Write};

/// Asks a question on the terminal. Without a terminal, the answer is no.
pub(crate) fn confirm(out: &mut impl Write, question: &str) -> io::Result<bool> {
    if !io::stdin().is_terminal() {
        writeln!(out, "Run the command in a terminal, or with --yes.")?;
        return Ok(false);
    }
    write!(out, "{question} [y/N] ")?;
    out.flush()?;
    let mut answer = String::new();
    io::stdin().lock().read_line(&mut answer)?;
    Ok(matches!(
        answer.trim().to_ascii_lowercase().as_str(),
        "y" | "yes"
    ))
}
