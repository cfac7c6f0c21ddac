//! Tables. Their layout does not depend on the terminal, and nothing is cut off.

use super::printable;
use comfy_table::{ColumnConstraint, ContentArrangement, Table, presets};

/// The width at which the values of a [`name_value_table`] continue on the next line.
const LINE_WIDTH: u16 = 80;
/// The spaces between two columns.
const GAP: u16 = 2;

/// A table with a header. Columns without values are left out. Each row is one line, however long, so that names and ids
/// stay in one piece and can be searched and copied.
pub(crate) fn table(header: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let rows =
        Vec::from_iter(rows.into_iter().map(|row| Vec::from_iter(row.iter().map(|cell| printable(cell)))));
    let has_values =
        |index: usize| rows.iter().any(|row| row.get(index).is_some_and(|cell| !cell.is_empty()));
    let mut table = Table::new();
    table.load_preset(presets::NOTHING).add_row(header).add_rows(&rows);
    for (index, column) in table.column_iter_mut().enumerate() {
        column.set_padding((0, GAP));
        if !rows.is_empty() && !has_values(index) {
            column.set_constraint(ColumnConstraint::Hidden);
        }
    }
    table.trim_fmt()
}

/// Rows of a short name and a value. Long values continue on the next lines.
pub(crate) fn name_value_table(rows: impl IntoIterator<Item = [String; 2]>) -> String {
    let mut table = Table::new();
    table.load_preset(presets::NOTHING).set_content_arrangement(ContentArrangement::Dynamic);
    table.set_width(LINE_WIDTH).add_rows(rows);
    let mut columns = table.column_iter_mut();
    if let (Some(names), Some(values)) = (columns.next(), columns.next()) {
        names.set_padding((0, GAP)).set_constraint(ColumnConstraint::ContentWidth);
        values.set_padding((0, 0));
    }
    table.trim_fmt()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_row_is_one_aligned_line_without_the_empty_columns() {
        let long = "x ".repeat(50) + "x";
        let rows = [["1", &long, "", "a"], ["2", "鍵\n", "", "b"]].map(|row| row.map(String::from).into());
        let expected = [
            format!("OBJECT  {:101}  ID", "LABEL"),
            format!("1       {long}  a"),
            format!("2       鍵{:99}  b", printable("\n")),
        ];
        assert_eq!(table(&["OBJECT", "LABEL", "EMPTY", "ID"], rows), expected.join("\n"));
        assert_eq!(table(&["OBJECT", "ID"], []), "OBJECT  ID");
    }

    #[test]
    fn long_values_beside_names_fit_and_lose_nothing() {
        // `~` and `鍵` occur only in values, and the second takes two columns.
        for (unit, counted) in [("~", '~'), ("~~~~ ", '~'), ("鍵", '鍵')] {
            for value in [1, 7, 40, 44, 64, 81, 512].map(|count| unit.repeat(count)) {
                let text = name_value_table([["name".into(), value.clone()]]);
                assert!(text.lines().all(|line| line.replace('鍵', "~~").len() <= 80), "{text}");
                assert_eq!(text.matches(counted).count(), value.matches(counted).count(), "{text}");
            }
        }
    }
}
