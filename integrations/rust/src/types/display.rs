//! Formats sizes, durations and texts for people.
//!
//! The results are for messages and reports, and sizes are rounded. Text from clients, such as the name of a stream,
//! can contain escape sequences, and must pass `printable` before it reaches a terminal.

use std::ops::Range;

/// Formats a size, for example `512 B` or `1.5 MiB`.
#[must_use]
pub fn size(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["KiB", "MiB", "GiB", "TiB", "PiB"];
    if bytes < 1024 {
        return format!("{bytes} B");
    }
    let mut value = bytes as f64;
    let mut unit = "B";
    for larger in UNITS {
        // At 1023.95, one decimal place would show 1024.0.
        if value < 1023.95 {
            break;
        }
        value /= 1024.0;
        unit = larger;
    }
    format!("{value:.1} {unit}")
}

/// Escapes the characters that control a terminal, or the direction of its text.
pub fn printable(text: &str) -> String {
    let mut printable = String::new();
    for letter in text.chars() {
        let turns_text = matches!(letter, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        if letter.is_control() || turns_text {
            printable.extend(letter.escape_default());
        } else {
            printable.push(letter);
        }
    }
    printable
}

/// Names some sequence numbers, for example `records 4 to 7`.
pub fn records(range: &Range<u64>) -> String {
    match range.end - range.start {
        1 => format!("record {}", range.start),
        _ => format!("records {} to {}", range.start, range.end.saturating_sub(1)),
    }
}

/// Formats a number of seconds in the largest unit that needs no fraction, for example `7 days` or `90 seconds`.
#[must_use]
pub fn duration(secs: u64) -> String {
    const UNITS: [(u64, &str); 3] = [(86_400, "day"), (3_600, "hour"), (60, "minute")];
    let unit = UNITS
        .into_iter()
        .find(|(unit_secs, _)| secs >= *unit_secs && secs.is_multiple_of(*unit_secs));
    let (unit_secs, name) = unit.unwrap_or((1, "second"));
    count(secs / unit_secs, name)
}

/// Formats a number with its noun, for example `1 stream` or `2 streams`.
#[must_use]
pub fn count(number: u64, noun: &str) -> String {
    let plural = if number == 1 { "" } else { "s" };
    format!("{number} {noun}{plural}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_a_binary_unit_and_one_decimal_place() {
        let table = [
            (0, "0 B"),
            (1_023, "1023 B"),
            (1_024, "1.0 KiB"),
            (1_536, "1.5 KiB"),
            (1_048_575, "1.0 MiB"),
            (u64::MAX, "16384.0 PiB"),
        ];
        for (bytes, expected) in table {
            assert_eq!(size(bytes), expected);
        }
    }

    #[test]
    fn durations_have_the_largest_unit_without_a_fraction() {
        let table = [
            (0, "0 seconds"),
            (1, "1 second"),
            (90, "90 seconds"),
            (3_600, "1 hour"),
            (604_800, "7 days"),
        ];
        for (secs, expected) in table {
            assert_eq!(duration(secs), expected);
        }
    }
}
