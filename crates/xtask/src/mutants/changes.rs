//! Finds the possible mutations of a source file and writes them all into one copy of it.
//!
//! A mutated expression becomes `(if crate::mutant::is(7) { mutated } else { original })`. A crate
//! is therefore built once for thousands of mutants, and each test run selects one by number.
//!
//! The mutations affect comparisons, arithmetic, `&&`, `||`, `!`, the guards and arms of `match`,
//! and return values of simple types. Injected bugs and `if` statements that only log are skipped.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

use proc_macro2::Span;
use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{Attribute, BinOp, Block, Expr, Pat, ReturnType, Signature, Type, UnOp};

/// One mutation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Change {
    pub(super) number: u32,
    /// The location and a description. It has no line number, so it is stable across unrelated
    /// edits.
    pub(super) name: String,
}

/// A source file with its mutations written in.
#[derive(Debug, Default)]
pub(super) struct Changed {
    pub(super) text: String,
    /// The byte ranges of `text` that hold mutations, with their numbers.
    places: Vec<(Range<usize>, Vec<u32>)>,
}

impl Changed {
    /// Returns the mutations in the smallest range around `bytes`. A compile error there is
    /// attributed to them.
    pub(super) fn at(&self, bytes: &Range<usize>) -> &[u32] {
        let around = self
            .places
            .iter()
            .filter(|(place, _)| place.start <= bytes.start && bytes.end <= place.end);
        let smallest = around.min_by_key(|(place, _)| place.len());
        smallest.map_or(&[], |(_, numbers)| numbers)
    }
}

/// A location in the source, with its numbered replacements.
#[derive(Debug)]
struct Site {
    range: Range<usize>,
    others: Vec<(u32, String)>,
    form: Form,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Form {
    /// The text is inserted at the location.
    Inserted,
    /// The text replaces an expression.
    Replaced,
}

/// Finds all mutations of a source file and numbers them from `first`.
pub(super) fn find(path: &str, source: &str, first: u32) -> syn::Result<Sites> {
    let file = syn::parse_file(source)?;
    let mut finder = Finder {
        source,
        path,
        next: first,
        within: Vec::new(),
        sites: Vec::new(),
        changes: Vec::new(),
        seen: BTreeMap::new(),
    };
    finder.visit_file(&file);
    let mut sites = finder.sites;
    sites.sort_by_key(|site| (site.range.start, site.form, Reverse(site.range.end)));
    Ok(Sites {
        sites,
        changes: finder.changes,
    })
}

/// The mutation sites of a source file.
#[derive(Debug)]
pub(super) struct Sites {
    sites: Vec<Site>,
    pub(super) changes: Vec<Change>,
}

impl Sites {
    /// Returns the source with the mutations that `is_wanted` selects.
    pub(super) fn write(&self, source: &str, is_wanted: impl Fn(u32) -> bool) -> Changed {
        let mut writer = Writer {
            source,
            is_wanted: &is_wanted,
            changed: Changed::default(),
        };
        writer.write(0..source.len(), &self.sites);
        writer.changed
    }
}

struct Writer<'a> {
    source: &'a str,
    is_wanted: &'a dyn Fn(u32) -> bool,
    changed: Changed,
}

impl Writer<'_> {
    /// Writes a range of the source, including the sites within it.
    fn write(&mut self, range: Range<usize>, mut sites: &[Site]) {
        let mut at = range.start;
        while let Some((site, behind)) = sites.split_first() {
            let within = behind.partition_point(|other| other.range.start < site.range.end);
            let (inner, others) = behind.split_at(within);
            self.changed.text += &self.source[at..site.range.start];
            self.write_site(site, inner);
            (at, sites) = (site.range.end, others);
        }
        self.changed.text += &self.source[at..range.end];
    }

    fn write_site(&mut self, site: &Site, inner: &[Site]) {
        let wanted = site
            .others
            .iter()
            .filter(|(number, _)| (self.is_wanted)(*number));
        let wanted: Vec<_> = wanted.collect();
        if wanted.is_empty() {
            self.write(site.range.clone(), inner);
            return;
        }
        let begin = self.changed.text.len();
        if site.form == Form::Inserted {
            for (number, text) in &wanted {
                self.write_other(*number, text);
            }
        } else {
            self.changed.text += "(";
            for (number, text) in &wanted {
                self.changed.text += &format!("if crate::mutant::is({number}) {{ ");
                self.write_other(*number, text);
                self.changed.text += " } else ";
            }
            self.changed.text += "{ ";
            self.write(site.range.clone(), inner);
            self.changed.text += " })";
        }
        let numbers = wanted.iter().map(|(number, _)| *number).collect();
        let place = begin..self.changed.text.len();
        self.changed.places.push((place, numbers));
    }

    fn write_other(&mut self, number: u32, text: &str) {
        let begin = self.changed.text.len();
        self.changed.text += text;
        let place = begin..self.changed.text.len();
        self.changed.places.push((place, vec![number]));
    }
}

struct Finder<'a> {
    source: &'a str,
    path: &'a str,
    next: u32,
    /// The names of the enclosing type and function.
    within: Vec<String>,
    sites: Vec<Site>,
    changes: Vec<Change>,
    /// How often each name was used, so that duplicates can be numbered.
    seen: BTreeMap<String, u32>,
}

impl Finder<'_> {
    fn add(&mut self, range: Range<usize>, form: Form, others: Vec<(String, String)>) {
        let mut numbered = Vec::new();
        for (what, text) in others {
            let name = format!("{}: {}: {what}", self.path, self.within.join("::"));
            let seen = self.seen.entry(name.clone()).or_default();
            *seen += 1;
            let name = match *seen {
                1 => name,
                time => format!("{name} ({time})"),
            };
            let number = self.next;
            self.next += 1;
            self.changes.push(Change { number, name });
            numbered.push((number, text));
        }
        if !numbered.is_empty() {
            self.sites.push(Site {
                range,
                others: numbered,
                form,
            });
        }
    }

    fn text(&self, span: Span) -> &str {
        &self.source[span.byte_range()]
    }

    /// Adds mutations that return from a function immediately, then visits its body.
    fn function(&mut self, signature: &Signature, attributes: &[Attribute], body: &Block) {
        if signature.constness.is_some() || is_for_tests(attributes) {
            return;
        }
        self.within.push(signature.ident.to_string());
        let returned = match &signature.output {
            ReturnType::Default => vec![String::new()],
            ReturnType::Type(_, output) => values(output),
        };
        let others = returned
            .into_iter()
            .zip(self.next..)
            .map(|(value, number)| {
                let text = format!(" if crate::mutant::is({number}) {{ return {value}; }}");
                let what = match value.as_str() {
                    "" => "does nothing".to_owned(),
                    value => format!("returns `{value}` at once"),
                };
                (what, text)
            });
        let others = others.collect();
        let begin = body.brace_token.span.open().byte_range().end;
        self.add(begin..begin, Form::Inserted, others);
        self.visit_block(body);
        self.within.pop();
    }

    /// Adds mutations that replace an expression with each of `others`.
    fn expression(&mut self, whole: Span, others: &[&str]) {
        let was = shortened(self.text(whole));
        let others = others.iter().map(|other| {
            let what = format!("`{was}` is `{}`", shortened(other));
            (what, (*other).to_owned())
        });
        let others = others.collect();
        self.add(whole.byte_range(), Form::Replaced, others);
    }
}

impl<'ast> Visit<'ast> for Finder<'_> {
    fn visit_item_fn(&mut self, item: &'ast syn::ItemFn) {
        self.function(&item.sig, &item.attrs, &item.block);
    }

    fn visit_impl_item_fn(&mut self, item: &'ast syn::ImplItemFn) {
        self.function(&item.sig, &item.attrs, &item.block);
    }

    fn visit_trait_item_fn(&mut self, item: &'ast syn::TraitItemFn) {
        if let Some(body) = &item.default {
            self.function(&item.sig, &item.attrs, body);
        }
    }

    fn visit_item_mod(&mut self, item: &'ast syn::ItemMod) {
        if !is_for_tests(&item.attrs) {
            visit::visit_item_mod(self, item);
        }
    }

    fn visit_item_impl(&mut self, item: &'ast syn::ItemImpl) {
        let shown = item
            .trait_
            .as_ref()
            .and_then(|(path, _)| path.segments.last());
        // Skip formatting code, whose output is reviewed by hand.
        if shown.is_some_and(|name| name.ident == "Debug" || name.ident == "Display") {
            return;
        }
        let name = shortened(self.text(item.self_ty.span()));
        self.within.push(name);
        visit::visit_item_impl(self, item);
        self.within.pop();
    }

    fn visit_expr_if(&mut self, of: &'ast syn::ExprIf) {
        let is_planted = self.text(of.cond.span()).starts_with("is_planted(");
        let only_logs = of.then_branch.stmts.iter().all(is_message);
        if of.else_branch.is_some() || !(is_planted || only_logs) {
            visit::visit_expr_if(self, of);
        }
    }

    fn visit_expr_binary(&mut self, binary: &'ast syn::ExprBinary) {
        if !has_let(&binary.left) && !has_let(&binary.right) {
            let (whole, operator) = (binary.span().byte_range(), binary.op.span().byte_range());
            let (left, right) = (whole.start..operator.start, operator.end..whole.end);
            let others = operators(&binary.op).iter().map(|other| {
                format!(
                    "{}{other}{}",
                    &self.source[left.clone()],
                    &self.source[right.clone()]
                )
            });
            let others: Vec<_> = others.collect();
            let others: Vec<_> = others.iter().map(String::as_str).collect();
            self.expression(binary.span(), &others);
        }
        visit::visit_expr_binary(self, binary);
    }

    fn visit_expr_unary(&mut self, unary: &'ast syn::ExprUnary) {
        if matches!(unary.op, UnOp::Not(_)) {
            let inner = self.text(unary.expr.span()).to_owned();
            self.expression(unary.span(), &[&inner]);
        }
        visit::visit_expr_unary(self, unary);
    }

    fn visit_expr_match(&mut self, of: &'ast syn::ExprMatch) {
        for (at, arm) in of.arms.iter().enumerate() {
            match &arm.pat {
                Pat::Guard(guarded) if has_let(&guarded.guard) => {}
                Pat::Guard(guarded) => self.expression(guarded.guard.span(), &["true", "false"]),
                // Disable this arm, so that a later catch-all arm matches.
                _ if of.arms[at + 1..].iter().any(takes_all) => {
                    let end = arm.pat.span().byte_range().end;
                    let what = format!("no arm `{}`", shortened(self.text(arm.pat.span())));
                    let text = format!(" if !crate::mutant::is({})", self.next);
                    self.add(end..end, Form::Inserted, vec![(what, text)]);
                }
                _ => {}
            }
        }
        visit::visit_expr_match(self, of);
    }

    // Code evaluated at compile time cannot call `mutant::is`.
    fn visit_item_const(&mut self, _: &'ast syn::ItemConst) {}
    fn visit_item_static(&mut self, _: &'ast syn::ItemStatic) {}
    fn visit_impl_item_const(&mut self, _: &'ast syn::ImplItemConst) {}
    fn visit_trait_item_const(&mut self, _: &'ast syn::TraitItemConst) {}
    fn visit_expr_const(&mut self, _: &'ast syn::ExprConst) {}
    fn visit_type(&mut self, _: &'ast Type) {}
    fn visit_attribute(&mut self, _: &'ast Attribute) {}

    // Only the guard of a pattern is evaluated at run time.
    fn visit_pat(&mut self, pattern: &'ast Pat) {
        if let Pat::Guard(guarded) = pattern {
            self.visit_expr(&guarded.guard);
        }
    }

    fn visit_expr_repeat(&mut self, repeat: &'ast syn::ExprRepeat) {
        self.visit_expr(&repeat.expr);
    }
}

fn is_for_tests(attributes: &[Attribute]) -> bool {
    attributes.iter().any(|attribute| {
        let path = attribute.path();
        path.is_ident("test") || path.is_ident("cfg")
    })
}

/// Whether the statement is a `tracing` macro call.
fn is_message(statement: &syn::Stmt) -> bool {
    matches!(statement, syn::Stmt::Macro(call) if call.mac.path.segments[0].ident == "tracing")
}

/// Whether an operand contains a `let`. Its bindings would go out of scope if it were wrapped.
fn has_let(expression: &Expr) -> bool {
    match expression {
        Expr::Let(_) => true,
        Expr::Binary(binary) => has_let(&binary.left) || has_let(&binary.right),
        _ => false,
    }
}

fn takes_all(arm: &syn::Arm) -> bool {
    // A capitalized name, such as `None`, is a constant or a variant.
    let is_small = |name: &syn::Ident| name.to_string().starts_with(char::is_lowercase);
    let is_name = |pattern: &Pat| matches!(pattern, Pat::Ident(name) if is_small(&name.ident));
    matches!(arm.pat, Pat::Wild(_)) || is_name(&arm.pat)
}

/// Returns the replacements for an operator.
fn operators(operator: &BinOp) -> &'static [&'static str] {
    match operator {
        BinOp::Eq(_) => &["!="],
        BinOp::Ne(_) => &["=="],
        BinOp::Lt(_) => &["<=", ">"],
        BinOp::Le(_) => &["<", ">"],
        BinOp::Gt(_) => &[">=", "<"],
        BinOp::Ge(_) => &[">", "<"],
        BinOp::And(_) => &["||"],
        BinOp::Or(_) => &["&&"],
        BinOp::Add(_) => &["-"],
        BinOp::Sub(_) | BinOp::Mul(_) => &["+"],
        BinOp::Div(_) | BinOp::Rem(_) => &["*"],
        BinOp::BitAnd(_) | BinOp::BitXor(_) => &["|"],
        BinOp::BitOr(_) => &["&"],
        BinOp::Shl(_) => &[">>"],
        BinOp::Shr(_) => &["<<"],
        BinOp::AddAssign(_) => &["-="],
        BinOp::SubAssign(_) | BinOp::MulAssign(_) => &["+="],
        BinOp::BitOrAssign(_) => &["&="],
        BinOp::BitAndAssign(_) | BinOp::BitXorAssign(_) => &["|="],
        _ => &[],
    }
}

/// Returns simple constant values of a type, as source text.
fn values(of: &Type) -> Vec<String> {
    let found = |values: &[&str]| values.iter().map(|value| (*value).to_owned()).collect();
    let path = match of {
        Type::Tuple(tuple) if tuple.elems.is_empty() => return found(&["()"]),
        Type::Path(path) => path,
        _ => return Vec::new(),
    };
    let Some(last) = path.path.segments.last() else {
        return Vec::new();
    };
    let first_argument = || match &last.arguments {
        syn::PathArguments::AngleBracketed(arguments) => match arguments.args.first() {
            Some(syn::GenericArgument::Type(inner)) => values(inner),
            _ => Vec::new(),
        },
        _ => Vec::new(),
    };
    match last.ident.to_string().as_str() {
        "bool" => found(&["true", "false"]),
        "u8" | "u16" | "u32" | "u64" | "usize" | "i32" | "i64" => found(&["0", "1"]),
        "Option" => found(&["None"]),
        "Vec" => found(&["Vec::new()"]),
        "Result" => {
            let wrap = |value: &String| format!("Ok({value})");
            first_argument().iter().map(wrap).collect()
        }
        _ => Vec::new(),
    }
}

/// Puts code on one line and cuts out the middle if it is long.
fn shortened(code: &str) -> String {
    const LEN_MAX: usize = 70;
    let words: Vec<_> = code.split_whitespace().collect();
    let line = words.join(" ");
    if line.chars().count() <= LEN_MAX {
        return line;
    }
    let begin: String = line.chars().take(LEN_MAX / 2).collect();
    let end: Vec<_> = line.chars().rev().take(LEN_MAX / 2).collect();
    format!("{begin}…{}", end.iter().rev().collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: &str = "
struct Thing;
impl Thing {
    fn is_less(&self, a: u32, b: u32) -> bool { a + 1 < b && !self.odd() }
    const fn fixed() -> u32 { 1 + 1 }
    fn odd(&self) -> bool { match 3 { 1 => true, n if n > 2 => false, _ => true } }
}
fn store(x: Option<u32>) -> Result<()> { if let Some(x) = x && x > 1 { work([0; 1 + 2]); } Ok(()) }
fn or_none(x: Option<u32>) -> u32 { match x { Some(x) => x, None => 0 } }
fn same(x: T) -> T { if x > 1 { tracing::warn!(x); } if is_planted(ONE) { return x + 1; } x }
#[cfg(test)]
mod tests { fn not_this() -> bool { 1 == 2 } }
";

    fn names() -> Vec<String> {
        let found = find("a.rs", SOURCE, 1).unwrap();
        let names = found.changes.into_iter().map(|change| change.name);
        names.map(|name| name.replace("a.rs: ", "")).collect()
    }

    #[test]
    fn changes_are_named_by_what_they_are() {
        let expected = [
            "Thing::is_less: returns `true` at once",
            "Thing::is_less: returns `false` at once",
            "Thing::is_less: `a + 1 < b && !self.odd()` is `a + 1 < b || !self.odd()`",
            "Thing::is_less: `a + 1 < b` is `a + 1 <= b`",
            "Thing::is_less: `a + 1 < b` is `a + 1 > b`",
            "Thing::is_less: `a + 1` is `a - 1`",
            "Thing::is_less: `!self.odd()` is `self.odd()`",
            "Thing::odd: returns `true` at once",
            "Thing::odd: returns `false` at once",
            "Thing::odd: no arm `1`",
            "Thing::odd: `n > 2` is `true`",
            "Thing::odd: `n > 2` is `false`",
            "Thing::odd: `n > 2` is `n >= 2`",
            "Thing::odd: `n > 2` is `n < 2`",
            "store: returns `Ok(())` at once",
            "store: `x > 1` is `x >= 1`",
            "store: `x > 1` is `x < 1`",
            "or_none: returns `0` at once",
            "or_none: returns `1` at once",
        ];
        assert_eq!(names(), expected);
    }

    #[test]
    fn every_change_stands_behind_its_number_and_is_found_again() {
        let sites = find("a.rs", SOURCE, 1).unwrap();
        let all = sites.write(SOURCE, |_| true);
        syn::parse_file(&all.text).unwrap();
        for change in &sites.changes {
            let asked = format!("mutant::is({})", change.number);
            assert_eq!(all.text.matches(&asked).count(), 1, "{}", change.name);
        }
        let at = all.text.find("a - 1").unwrap();
        assert_eq!(all.at(&(at..at + 5)), [6]);
        assert_eq!(all.at(&(0..1)), [0; 0]);
        assert_eq!(sites.write(SOURCE, |_| false).text, SOURCE);
    }
}
