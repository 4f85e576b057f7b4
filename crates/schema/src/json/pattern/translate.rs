//! Translates an ECMA-262 pattern into the syntax of the Rust regex crates, in linear time.
//!
//! The lenient rules of ECMA-262 Annex B apply: a stray `{` or a `-` beside `\w` is a literal.
//! Syntax that has no use in ECMA-262 but does in other dialects (`\A`, `\z`, `(?i)`,
//! `[[:alpha:]]`, `[a-z&&[^b]]`) keeps the meaning that it has there. Other errors are left to the
//! regex parser.

use fancy_regex::Expr;
use regex_syntax::ast::parse::Parser;

const DIGIT: &str = "0-9";
const WORD: &str = "A-Za-z0-9_";
const SPACE: &str =
    r"\t-\r\x20\xA0\x{1680}\x{2000}-\x{200A}\x{2028}\x{2029}\x{202F}\x{205F}\x{3000}\x{FEFF}";
const ANY: &str = r"[\x00-\x{10FFFF}]";
const NOTHING: &str = r"[^\x00-\x{10FFFF}]";
const SURROGATES: std::ops::RangeInclusive<u32> = 0xD800..=0xDFFF;

/// Translates an ECMA-262 regex into Rust regex syntax, or returns why it is invalid.
pub(crate) fn translate(pattern: &str) -> Result<String, String> {
    let read = |nested_classes| {
        let mut translator =
            Translator { rest: pattern, out: String::new(), nested_classes, verbose: false };
        translator.run().map(|()| translator.out)
    };
    let mut first = read(true);
    let mut second = read(false);
    if first == second {
        return first;
    }
    // A `[` within a class is a literal in ECMA-262, and begins a nested class elsewhere. Beside an
    // escaped `]`, as in `[^[\]]`, it is meant as a literal.
    if pattern.contains(r"[\]") {
        std::mem::swap(&mut first, &mut second);
    }
    let parses = |reading: &Result<String, String>| {
        reading.as_ref().is_ok_and(|syntax| {
            Parser::new().parse(syntax).is_ok() || Expr::parse_tree(syntax).is_ok()
        })
    };
    if !parses(&first) && parses(&second) { second } else { first }
}

struct Translator<'a> {
    rest: &'a str,
    out: String,
    /// Whether a `[` inside a character class opens a nested class, as in Rust regex syntax.
    /// Cleared after the first class that is unterminated under that rule, which keeps translation
    /// linear.
    nested_classes: bool,
    /// Whether the regex flag `x` is set, so that `#` begins a comment and white space is ignored.
    verbose: bool,
}

/// A character or an escape sequence.
enum Atom {
    /// A code point, which may be a lone surrogate.
    Char(u32),
    /// A set of characters, in syntax that is valid inside and outside a class.
    Set(String),
}

struct RustClass {
    /// Length of the character class in bytes, including its closing `]`.
    len: usize,
    /// Whether the class contains nested classes or starts with `]`, so that ECMA-262 would end it
    /// elsewhere.
    is_nested: bool,
}

impl<'a> Translator<'a> {
    fn run(&mut self) -> Result<(), String> {
        while let Some(char) = self.next() {
            match char {
                '\\' => self.escape_outside_class()?,
                '[' => self.class()?,
                '{' => self.quantifier(),
                '#' if self.verbose => {
                    self.take_while(|char| char != '\n');
                }
                '(' if self.eat("?") => {
                    let flags = self.take_while(|char| "imsxuUR-".contains(char));
                    if let Some(at) = flags.find('x') {
                        self.verbose = !flags[..at].contains('-');
                    }
                    self.out.extend(["(?", flags]);
                }
                other => self.out.push(other),
            }
        }
        Ok(())
    }

    fn next(&mut self) -> Option<char> {
        let mut chars = self.rest.chars();
        let next = chars.next();
        self.rest = chars.as_str();
        next
    }

    fn eat(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).map(|rest| self.rest = rest).is_some()
    }

    fn take_while(&mut self, wanted: impl Fn(char) -> bool) -> &'a str {
        let len = self.rest.find(|char| !wanted(char)).unwrap_or(self.rest.len());
        let (taken, rest) = self.rest.split_at(len);
        self.rest = rest;
        taken
    }

    /// Translates the regex text after a `{`: a repetition such as `{2,5}` if a count follows,
    /// otherwise a literal brace.
    fn quantifier(&mut self) {
        let before = self.rest;
        let counts =
            self.take_while(|char| char.is_ascii_digit() || char == ',' || char.is_whitespace());
        let counts: String = counts.split_whitespace().collect();
        let is_count = counts.starts_with(|char: char| char.is_ascii_digit())
            && counts.matches(',').count() <= 1;
        if is_count && self.eat("}") {
            self.out.extend(["{", &counts, "}"]);
        } else {
            self.rest = before;
            self.out.push_str(r"\{");
        }
    }

    fn escape_outside_class(&mut self) -> Result<(), String> {
        let mut boundaries = ["b{start}", "b{end}", "b{start-half}", "b{end-half}"].into_iter();
        if let Some(boundary) = boundaries.find(|boundary| self.eat(boundary)) {
            self.out.extend(["\\", boundary]);
        } else if self.eat("Z") {
            self.out.push_str(r"\z");
        } else if self
            .rest
            .starts_with(|char| matches!(char, 'A' | 'z' | 'b' | 'B' | 'k' | '1'..='9'))
        {
            self.out.push('\\');
        } else {
            match self.escape()? {
                Atom::Char(code) if SURROGATES.contains(&code) => self.out.push_str(NOTHING),
                atom => self.push(&atom),
            }
        }
        Ok(())
    }

    /// Parses the escape sequence that follows a backslash.
    fn escape(&mut self) -> Result<Atom, String> {
        let letter = self.next().ok_or("it ends with a backslash")?;
        let perl = |ranges: &str| {
            let negation = if letter.is_ascii_uppercase() { "^" } else { "" };
            Atom::Set(format!("[{negation}{ranges}]"))
        };
        Ok(match letter {
            'd' | 'D' => perl(DIGIT),
            'w' | 'W' => perl(WORD),
            's' | 'S' => perl(SPACE),
            'p' | 'P' if self.eat("{") => {
                let name = self.take_while(|char| char != '}');
                if !self.eat("}") {
                    return Err(format!("`\\{letter}{{` is not closed"));
                }
                Atom::Set(format!("\\{letter}{{{name}}}"))
            }
            'p' | 'P' => {
                let name = self.next().ok_or("a Unicode property has no name")?;
                Atom::Set(format!("\\{letter}{{{name}}}"))
            }
            '0' => Atom::Char(0),
            'a' => Atom::Char(7),
            'b' => Atom::Char(8),
            't' => Atom::Char(9),
            'n' => Atom::Char(10),
            'v' => Atom::Char(11),
            'f' => Atom::Char(12),
            'r' => Atom::Char(13),
            'c' => {
                let control = self.next().filter(char::is_ascii_alphabetic);
                Atom::Char(u32::from(control.ok_or("`\\c` is not followed by a letter")?) % 32)
            }
            'x' => Atom::Char(self.hex(2)?),
            'U' => Atom::Char(self.hex(8)?),
            'u' => Atom::Char(self.utf16()?),
            _ if letter.is_ascii_alphanumeric() => {
                return Err(format!("`\\{letter}` is not an escape sequence of ECMA-262"));
            }
            literal => Atom::Char(literal.into()),
        })
    }

    /// Reads `len` hexadecimal digits, or any number of them in braces.
    fn hex(&mut self, len: usize) -> Result<u32, String> {
        let digits = if self.eat("{") {
            let digits = self.take_while(|char| char.is_ascii_hexdigit());
            self.eat("}").then_some(digits)
        } else {
            self.rest.get(..len).inspect(|digits| self.rest = &self.rest[digits.len()..])
        };
        digits
            .and_then(|digits| u32::from_str_radix(digits, 16).ok())
            .filter(|code| *code <= u32::from(char::MAX))
            .ok_or_else(|| "a hexadecimal escape sequence is not a character".to_owned())
    }

    /// Reads the digits of `\u`, and joins a surrogate pair.
    fn utf16(&mut self) -> Result<u32, String> {
        let high = self.hex(4)?;
        let before = self.rest;
        if (0xD800..0xDC00).contains(&high)
            && self.eat(r"\u")
            && let Ok(low @ 0xDC00..=0xDFFF) = self.hex(4)
        {
            return Ok(0x10000 + ((high - 0xD800) << 10) + (low - 0xDC00));
        }
        self.rest = before;
        Ok(high)
    }

    /// Translates the character class that follows a `[`.
    fn class(&mut self) -> Result<(), String> {
        let text = self.rest;
        let start = self.out.len();
        let rust_class = self.rust_class();
        let Some(RustClass { len, is_nested }) = rust_class else { return self.ecma_class() };
        if !is_nested && self.ecma_class().is_ok() {
            return Ok(());
        }
        self.rest = text;
        self.out.truncate(start);
        self.out.push('[');
        while self.rest.len() > text.len() - len {
            match self.next() {
                Some('\\') => self.escape().map(|atom| self.push(&atom))?,
                other => self.out.extend(other),
            }
        }
        Ok(())
    }

    fn ecma_class(&mut self) -> Result<(), String> {
        let start = self.out.len();
        let negated = self.eat("^");
        self.out.push_str(if negated { "[^" } else { "[" });
        let empty_len = self.out.len();
        while !self.eat("]") {
            let low = self.class_atom()?;
            if self.rest.starts_with("-]") || !self.eat("-") {
                self.push(&low);
                continue;
            }
            match (low, self.class_atom()?) {
                (Atom::Char(low), Atom::Char(high)) => self.push_range(low, high)?,
                (low, high) => {
                    [low, Atom::Char('-'.into()), high].iter().for_each(|atom| self.push(atom));
                }
            }
        }
        if self.out.len() == empty_len {
            self.out.truncate(start);
            self.out.push_str(if negated { ANY } else { NOTHING });
        } else {
            self.out.push(']');
        }
        Ok(())
    }

    /// Finds the end of the current character class under Rust regex rules, in which classes nest.
    fn rust_class(&mut self) -> Option<RustClass> {
        if !self.nested_classes {
            return None;
        }
        let bytes = self.rest.as_bytes();
        let mut at = 0;
        let mut depth = 1;
        let mut opened = true;
        let mut nested = false;
        while at < bytes.len() {
            if std::mem::take(&mut opened) {
                at += usize::from(bytes[at] == b'^');
                if bytes.get(at) == Some(&b']') {
                    at += 1;
                    nested = true;
                }
                continue;
            }
            match bytes[at] {
                b'\\' => at += 1,
                b'[' => (depth, opened, nested) = (depth + 1, true, true),
                b']' if depth == 1 => return Some(RustClass { len: at + 1, is_nested: nested }),
                b']' => depth -= 1,
                _ => {}
            }
            at += 1;
        }
        self.nested_classes = false;
        None
    }

    fn class_atom(&mut self) -> Result<Atom, String> {
        match self.next().ok_or("a `[` is not closed")? {
            '\\' => self.escape(),
            char => Ok(Atom::Char(char.into())),
        }
    }

    /// Appends the code point range `low..=high` to the translated character class, omitting UTF-16
    /// surrogates, which no valid Unicode string contains.
    fn push_range(&mut self, low: u32, high: u32) -> Result<(), String> {
        if low > high {
            return Err("a range of characters ends before it begins".to_owned());
        }
        let low = if SURROGATES.contains(&low) { SURROGATES.end() + 1 } else { low };
        let high = if SURROGATES.contains(&high) { SURROGATES.start() - 1 } else { high };
        if low <= high {
            self.push(&Atom::Char(low));
            self.out.push('-');
            self.push(&Atom::Char(high));
        }
        Ok(())
    }

    fn push(&mut self, atom: &Atom) {
        match atom {
            Atom::Set(set) => self.out.push_str(set),
            Atom::Char(code) => match char::from_u32(*code) {
                Some(char) if regex_syntax::is_meta_character(char) => {
                    self.out.extend(['\\', char])
                }
                Some(char) if char.is_ascii_graphic() => self.out.push(char),
                Some(_) => self.out.push_str(&format!("\\x{{{code:X}}}")),
                None => {}
            },
        }
    }
}
