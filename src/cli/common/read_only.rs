//! The variable `LEAT_READ_ONLY`.
//!
//! Unlike the flag `--read-only`, a variable reaches every command in a shell or container. Only a server has a read-only
//! mode, so any other command that would write refuses to start.

use crate::process::Checker;

pub(crate) const VARIABLE: &str = "LEAT_READ_ONLY";

/// Reads the variable. An unknown value is a problem, because it may have been meant to forbid writes.
pub(crate) fn check_variable(checker: &mut Checker<'_>) -> bool {
    let value = checker.variable(VARIABLE).unwrap_or_default();
    match value.trim().to_ascii_lowercase().as_str() {
        "true" | "1" => true,
        "false" | "0" | "" => false,
        _ => {
            checker.problem(format!(
                "{VARIABLE} is {value:?}; it must be `true`, `1`, `false` or `0`"
            ));
            false
        }
    }
}

/// Refuses a command that would write, if the variable forbids that.
pub(crate) fn check_may_write(checker: &mut Checker<'_>) {
    if check_variable(checker) {
        checker.problem(format!(
            "{VARIABLE} forbids writes, but this command or function would write: unset the variable to run it"
        ));
    }
}
