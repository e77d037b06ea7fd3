//! Recognizes the text that a spreadsheet would not keep as text.
//!
//! A spreadsheet that opens a CSV file evaluates `=1+1`, and retypes `007`, `1-2` and `SEPT2`,
//! whether or not the cell is quoted. A leading apostrophe prevents both. The rules of spreadsheets
//! depend on the locale, so this module lists the safe cases and treats all others as unsafe.

use ringwood_cli_core::text_input::table::DELIMITERS;

/// The words that start a date or form a boolean in English, German, French and Spanish.
#[rustfmt::skip]
const MONTHS: &[&str] = &[
    "january", "february", "march", "april", "may", "june", "july", "august", "september",
    "october", "november", "december", "januar", "februar", "märz", "mrz", "mai", "juni", "juli",
    "oktober", "dezember", "janvier", "février", "mars", "avril", "juin", "juillet", "août",
    "septembre", "octobre", "novembre", "décembre", "enero", "febrero", "marzo", "abril", "mayo",
    "junio", "julio", "agosto", "septiembre", "octubre", "noviembre", "diciembre",
];
const BOOLEANS: &[&str] = &[
    "true",
    "false",
    "wahr",
    "falsch",
    "vrai",
    "faux",
    "verdadero",
    "falso",
];

/// Returns whether a cell must start with an apostrophe to stay text. That includes a cell that
/// already starts with one, so that removing one apostrophe always restores the text.
pub(super) fn needs_apostrophe(cell: &str) -> bool {
    let word_len = cell.find(|c: char| !c.is_alphabetic());
    let (word, rest) = cell.split_at(word_len.unwrap_or(cell.len()));
    if word.is_empty() {
        return !cell.is_empty() && !cell.starts_with(['{', '[', '/', '_', '<']);
    }
    let word = word.to_lowercase();
    if rest.trim().is_empty() {
        return BOOLEANS.contains(&&*word);
    }
    let mut after_word = rest.trim_start_matches([' ', '-', '/', '.', ',']).chars();
    after_word.next().is_some_and(|c| c.is_numeric())
        && word.len() >= 3
        && MONTHS.iter().any(|month| month.starts_with(&word))
}

/// Returns whether a spreadsheet that splits rows at another delimiter than `delimiter` would find
/// a formula inside `text`. An apostrophe protects only the start of a cell. Such a spreadsheet
/// also misses the quotes around the cell, so a line break starts a new row.
pub(super) fn hides_formula(text: &str, delimiter: u8) -> bool {
    let is_other = |c| c != char::from(delimiter) && DELIMITERS.map(char::from).contains(&c);
    let starts_formula = |part: &str| {
        let part = part.trim_start_matches(|c: char| c.is_whitespace() || c == '"');
        part.starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠'])
    };
    text.split(|c| is_other(c) || c == '\n')
        .skip(1)
        .any(starts_formula)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formulas_numbers_dates_and_booleans_get_an_apostrophe() {
        for cell in [
            "=1+1", "+1", "-1", "@SUM(A1)", "\t=1", " =1", "＝1", "007", "1e5", ".5", "$5", "(1)",
            "#N/A", "1-2", "SEPT2", "Mar-1", "Okt 3", "TRUE", "false ", "'", "'tis",
        ] {
            assert!(needs_apostrophe(cell), "{cell}");
        }
        for cell in [
            "",
            "Ada",
            "user/1",
            "market/1",
            "may be",
            "été",
            "{\"a\":1}",
        ] {
            assert!(!needs_apostrophe(cell), "{cell}");
        }
    }

    #[test]
    fn formula_after_another_delimiter_is_found() {
        assert!(hides_formula("a;=1+1", b','));
        assert!(hides_formula("a,\"@x", b';'));
        assert!(hides_formula("a\n=1", b','));
        assert!(hides_formula("a;\t=1", b'\t'));
        assert!(!hides_formula("[1,-2]", b','));
        assert!(!hides_formula("a; b=1", b','));
    }
}
