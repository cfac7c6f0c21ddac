//! Lays out tables in 80 columns, whatever the terminal's width is. Nothing is cut off.

use super::printable;
use comfy_table::{ColumnConstraint, ContentArrangement, Table, presets};
use std::collections::BTreeSet;
use unicode_width::UnicodeWidthStr;

/// The maximum width of a line.
const LINE_WIDTH: u16 = 80;
/// The spaces between two columns.
const GAP: usize = 2;
/// The first column identifies a row, so it keeps values up to the width of an IPv6 address with its prefix.
const FIRST_COLUMN_KEPT_WIDTH: usize = 43;
/// Replaces a value that is printed below its row.
const MOVED: &str = "...";

/// A column, and the widths of the values that it still contains.
struct Column<'a> {
    header: &'a str,
    value_widths: BTreeSet<usize>,
}

impl Column<'_> {
    /// None if the column has no values, and is left out.
    fn width(&self) -> Option<usize> {
        self.value_widths.last().map(|widest| self.header.width().max(*widest).max(MOVED.len()))
    }

    fn contains(&self, value: &str) -> bool {
        value.is_empty() || self.value_widths.contains(&value.width())
    }
}

/// A table with a header. Columns without values are left out. If it is too wide, the longest values are
/// printed below their rows, so that names and ids stay in one piece and can be searched and copied.
pub(crate) fn table(header: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let rows: Vec<Vec<String>> =
        rows.into_iter().map(|row| row.iter().map(|cell| printable(cell)).collect()).collect();
    if rows.is_empty() {
        return header.join(&" ".repeat(GAP));
    }
    let columns = fitting_columns(header, &rows);
    let mut lines = vec![line(&columns, header.iter().copied())];
    for row in &rows {
        let cells = || columns.iter().zip(row);
        let kept = cells().map(|(column, value)| if column.contains(value) { value } else { MOVED });
        lines.push(line(&columns, kept));
        let moved = cells().filter(|(column, value)| !column.contains(value));
        lines.extend(moved.map(|(column, value)| moved_value(column.header, value)));
    }
    lines.join("\n")
}

/// Rows of a short name and a value. Long values continue on the next lines.
pub(crate) fn name_value_table(rows: impl IntoIterator<Item = [String; 2]>) -> String {
    wrapped(rows, GAP as u16)
}

fn fitting_columns<'a>(header: &[&'a str], rows: &[Vec<String>]) -> Vec<Column<'a>> {
    let column = |(index, header): (usize, &&'a str)| {
        let widths = rows.iter().filter_map(|row| row.get(index)).map(|value| value.width());
        Column { header, value_widths: widths.filter(|width| *width > 0).collect() }
    };
    let mut columns: Vec<Column> = header.iter().enumerate().map(column).collect();
    loop {
        let with_gaps: usize = columns.iter().filter_map(Column::width).map(|width| width + GAP).sum();
        let is_movable = |(index, column): &(usize, &mut Column)| {
            column.width() > Some(if *index == 0 { FIRST_COLUMN_KEPT_WIDTH } else { 0 })
        };
        match columns.iter_mut().enumerate().filter(is_movable).max_by_key(|(_, column)| column.width()) {
            Some((_, widest)) if with_gaps > usize::from(LINE_WIDTH) + GAP => widest.value_widths.pop_last(),
            _ => return columns,
        };
    }
}

fn line<'a>(columns: &[Column], cells: impl Iterator<Item = &'a str>) -> String {
    let padded = columns.iter().zip(cells).filter_map(|(column, cell)| {
        Some(format!("{cell}{}", " ".repeat(column.width()? + GAP - cell.width())))
    });
    padded.collect::<String>().trim_end().to_string()
}

fn moved_value(header: &str, value: &str) -> String {
    let name = format!("  {}:", header.to_lowercase());
    if name.width() + 1 + value.width() <= usize::from(LINE_WIDTH) {
        return format!("{name} {value}");
    }
    wrapped([[name, value.to_string()]], 1)
}

fn wrapped(rows: impl IntoIterator<Item = [String; 2]>, gap: u16) -> String {
    let mut table = Table::new();
    table.load_preset(presets::NOTHING).set_content_arrangement(ContentArrangement::Dynamic);
    table.set_width(LINE_WIDTH).add_rows(rows);
    let mut columns = table.column_iter_mut();
    if let (Some(names), Some(values)) = (columns.next(), columns.next()) {
        names.set_padding((0, gap)).set_constraint(ColumnConstraint::ContentWidth);
        values.set_padding((0, 0));
    }
    table.trim_fmt()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows<const N: usize>(rows: &[[&str; N]]) -> Vec<Vec<String>> {
        rows.iter().map(|row| row.map(String::from).into()).collect()
    }

    #[test]
    fn only_the_longest_values_move_below_their_rows() {
        let (fits, too_long) = ("x".repeat(67), "y".repeat(68));
        let rows = rows(&[["1", &fits, "", "a"], ["2", &too_long, "", "b"]]);
        let expected = [
            format!("OBJECT  {:67}  ID", "LABEL"),
            format!("1       {fits}  a"),
            format!("2       {MOVED:67}  b"),
            format!("  label: {too_long}"),
        ];
        assert_eq!(table(&["OBJECT", "LABEL", "EMPTY", "ID"], rows), expected.join("\n"));
    }

    #[test]
    fn every_table_fits_and_loses_nothing() {
        // `~` and `鍵` occur only in values, and the second takes two columns.
        for (unit, counted) in [("~", '~'), ("~~~~ ", '~'), ("鍵", '鍵')] {
            for columns in [1, 2, 5, 9, 35] {
                for longest in [1, 7, 40, 44, 64, 81, 512] {
                    let value = |row, column| unit.repeat(longest / (1 + (row + column) % 4));
                    let rows: Vec<Vec<String>> =
                        (0..3).map(|row| (0..columns).map(|column| value(row, column)).collect()).collect();
                    let pairs = rows.concat().into_iter().map(|value| ["name".into(), value]);
                    let expected = rows.concat().concat().matches(counted).count();
                    for text in [name_value_table(pairs), table(&vec!["HEADER"; columns], rows.clone())] {
                        assert!(text.lines().all(|line| line.width() <= 80), "{text}");
                        assert_eq!(text.matches(counted).count(), expected, "{text}");
                    }
                }
            }
        }
    }
}
