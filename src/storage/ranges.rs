//! The ranges of stored numbers, which decoders check (*pure*).
//!
//! A checksum does not show that an object makes sense: a bug or another program may have written it. Leat adds to
//! stored numbers in many places, and an overflow would wrap silently. So the decoders refuse the numbers that no
//! release can have written, and the code behind them can calculate freely.
//!
//! A check that is too strict makes an intact stream unreadable. So only numbers that Leat itself counts have a range
//! here. Those that a client chooses, such as timestamps, retention ages and the epochs of producers, can have any
//! value, and need saturating arithmetic. So do the numbers that only appear in reports.

/// Largest sequence number, version, epoch, or time of a clock. An import can begin a stream just below 2⁶³, which
/// leaves it 2⁶² records. The other numbers begin at 0 or at the current time in milliseconds.
pub(crate) const NUMBER_MAX: u64 = 3 << 62;
/// Largest size of the records that a stream holds: 1 EiB. The sum of several such sizes fits into an `i64`.
pub(crate) const METERED_BYTES_MAX: u64 = 1 << 60;
/// Most placeholders that a repair or restore builds in one piece. Those of an S2 stream then fill the 5 GB of a PUT.
pub(crate) const LOST_RECORDS_MAX: u64 = 300_000_000;

/// Checks that a number is at most `max`. `name` says in the error what the number is.
pub(crate) fn check_at_most(name: &str, number: u64, max: u64) -> Result<(), String> {
    if number > max {
        return Err(format!("{name} is {number}, but must be at most {max}"));
    }
    Ok(())
}

/// Checks that each named number is at most [`NUMBER_MAX`].
pub(crate) fn check_numbers(numbers: &[(&str, u64)]) -> Result<(), String> {
    numbers
        .iter()
        .try_for_each(|(name, number)| check_at_most(name, *number, NUMBER_MAX))
}

/// Checks the total of some sizes of records.
pub(crate) fn check_metered_bytes(sizes: impl Iterator<Item = u64>) -> Result<(), String> {
    check_at_most(
        "the size of the records",
        saturating_sum(sizes),
        METERED_BYTES_MAX,
    )
}

pub(crate) fn saturating_sum(numbers: impl Iterator<Item = u64>) -> u64 {
    numbers.fold(0, u64::saturating_add)
}
