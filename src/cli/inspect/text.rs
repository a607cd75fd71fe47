//! Layout of reports for a terminal: properties, tables, quoted names (*pure*).
//!
//! Clients choose stream names, which can contain line breaks and terminal escapes. Pass them through [`quoted`].

use std::fmt;

/// Writes a property and its value on one line.
pub(crate) fn write_property(
    f: &mut fmt::Formatter<'_>,
    name: &str,
    value: impl fmt::Display,
) -> fmt::Result {
    writeln!(f, "  {name:<18}{value}")
}

/// Writes rows as aligned columns, after an empty line.
pub(crate) fn write_table(
    f: &mut fmt::Formatter<'_>,
    header: &[&str],
    rows: Vec<Vec<String>>,
) -> fmt::Result {
    let header = header.iter().map(|&name| name.to_owned()).collect();
    let rows: Vec<Vec<String>> = std::iter::once(header).chain(rows).collect();
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let widths: Vec<usize> = (0..columns)
        .map(|column| {
            rows.iter()
                .filter_map(|row| row.get(column))
                .map(|cell| cell.chars().count())
                .max()
        })
        .map(Option::unwrap_or_default)
        .collect();
    writeln!(f)?;
    for row in rows {
        let cells = row
            .iter()
            .zip(&widths)
            .map(|(cell, &width)| format!("{cell:<width$}"));
        writeln!(f, "{}", cells.collect::<Vec<_>>().join("  ").trim_end())?;
    }
    Ok(())
}

/// Stream name for a terminal: quoted if it contains spaces, quotes or control characters.
pub(crate) fn quoted(name: &str) -> String {
    let quoted = format!("{name:?}");
    if quoted.len() == name.len() + 2 && !name.contains(' ') {
        name.to_owned()
    } else {
        quoted
    }
}
