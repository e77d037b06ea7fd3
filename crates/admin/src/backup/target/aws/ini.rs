//! Parses the INI dialect of the AWS configuration and credentials files.
//!
//! Unlike ordinary INI, a setting without a value opens a group of indented settings:
//!
//! ```text
//! [services local]
//! s3 =
//!   endpoint_url = http://localhost:9000
//! ```

use std::collections::BTreeMap;

/// The values of one section by their lowercase names. A nested name has the form `s3.endpoint_url`.
pub(super) type Section = BTreeMap<String, String>;

/// The sections of a file by their names, such as `profile backup`.
pub(super) type Sections = BTreeMap<String, Section>;

/// Parses a file. A repeated section continues the earlier one, and a repeated setting replaces it.
///
/// # Errors
/// Returns the number of the first line that is not a header, a comment or a setting in a section.
pub(super) fn parse(text: &str) -> Result<Sections, usize> {
    let text = text.replace("\r\n", "\n");
    let mut sections = Sections::new();
    let mut section: Option<&mut Section> = None;
    // The indentation and the name of the setting that has opened a group.
    let mut group: Option<(usize, String)> = None;
    for (number, line) in (1_usize..).zip(text.split(['\n', '\r'])) {
        let line = without_comment(line);
        let (indent, line) = (line.len() - line.trim_start().len(), line.trim());
        if let Some(header) = line.strip_prefix('[') {
            let words = header.split_once(']').ok_or(number)?.0.split_whitespace();
            let name = Vec::from_iter(words.map(|word| word.trim_matches(['"', '\'']))).join(" ");
            (section, group) = (Some(sections.entry(name).or_default()), None);
        } else if let Some((name, value)) = line.split_once(['=', ':']) {
            let (name, value) = (name.trim().to_lowercase(), value.trim().to_owned());
            let section = section.as_mut().ok_or(number)?;
            group.take_if(|(outer, _)| indent <= *outer);
            match (&group, value.is_empty()) {
                (None, true) => group = Some((indent, name)),
                (None, false) => _ = section.insert(name, value),
                (Some((_, outer)), false) => _ = section.insert(format!("{outer}.{name}"), value),
                (Some(_), true) => {}
            }
        } else if !line.is_empty() && indent == 0 {
            // An indented line may continue a long value. No setting that a node uses has one.
            return Err(number);
        }
    }
    Ok(sections)
}

/// Removes a comment, which begins a line or follows white space. A secret may begin with `#`.
fn without_comment(line: &str) -> &str {
    let mut starts = line.match_indices(['#', ';']).map(|(at, _)| &line[..at]);
    let precedes_comment = |before: &&str| {
        let is_value = before.split_once('=').is_some_and(|(name, value)| {
            name.trim().starts_with("aws_") && value.trim().is_empty()
        });
        before.is_empty() || (before.ends_with(char::is_whitespace) && !is_value)
    };
    starts.find(precedes_comment).unwrap_or(line)
}
