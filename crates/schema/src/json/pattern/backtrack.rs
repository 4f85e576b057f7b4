//! A backtracking matcher that counts every step, for the patterns that are not compiled to an
//! automaton: those with look-around or back-references, and those whose automaton would be large.
//!
//! `fancy-regex` parses the pattern. Its own matcher is not used here because it limits only the
//! number of backtracks of one match. That bounds neither the work between two backtracks nor the
//! sum over all strings of a payload.

use fancy_regex::{Assertion, Expr, LookAround};
use regex_syntax::hir::{Class, ClassUnicode, ClassUnicodeRange, HirKind};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum entries on the backtracking stack. A repetition adds three per character.
const STACK_LEN_MAX: usize = 1_000_000;
/// Sentinel for a register of the regex matcher (capture position or loop state) that has no value
/// yet.
const UNSET: usize = usize::MAX;

/// Parsed character classes by text and case-insensitivity, shared by the patterns of a definition.
pub(super) type Classes = BTreeMap<(String, bool), Arc<ClassUnicode>>;

enum Instruction {
    Char(char),
    Class(Arc<ClassUnicode>),
    Assert(Assertion),
    /// Continues with the next instruction, and backtracks to this address on failure.
    Fork(usize),
    Jump(usize),
    /// Stores the current input position in a register.
    Save(usize),
    /// Matches the text that a capture group matched earlier.
    Backref(usize),
    /// Starts a regex loop by resetting its two registers: the iteration count, and the input
    /// position at which the last iteration began.
    EnterLoop(usize),
    /// Chooses between another loop iteration and jumping to `exit`.
    Loop {
        counter: usize,
        min: usize,
        max: usize,
        greedy: bool,
        exit: usize,
    },
    Iterate(usize),
    /// Look-around: runs the following instructions up to their `Match`, then continues at `next`.
    /// For a look-behind, `behind` is the maximum number of characters it can match.
    Look {
        behind: Option<usize>,
        negative: bool,
        next: usize,
    },
    Match,
}

/// A regex compiled for the backtracking matcher. Its size is proportional to the pattern's text.
pub(super) struct Program {
    instructions: Vec<Instruction>,
    registers: usize,
}

impl Program {
    pub(super) fn compile(expr: &Expr, classes: &mut Classes) -> Result<Program, String> {
        let groups = count_groups(expr);
        let program = Program { instructions: Vec::new(), registers: 2 * groups };
        let mut compiler = ProgramCompiler { program, classes, groups, next_group: 0 };
        compiler.expr(expr)?;
        compiler.emit(Instruction::Match);
        Ok(compiler.program)
    }

    /// Returns whether the pattern matches anywhere in `text`, or `None` if `steps_left` runs out.
    /// Subtracts the steps taken.
    pub(super) fn is_match(&self, text: &str, steps_left: &mut u64) -> Option<bool> {
        *steps_left = steps_left.checked_sub(self.registers as u64 / 8)?;
        let registers = vec![UNSET; self.registers];
        let mut matcher = Matcher { program: self, text, steps_left, registers, stack: Vec::new() };
        if let Instruction::Assert(Assertion::StartText) = self.instructions[0] {
            return matcher.run(0, 0, None);
        }
        for start in text.char_indices().map(|(at, _)| at).chain([text.len()]) {
            if matcher.run(0, start, None)? {
                return Some(true);
            }
        }
        Some(false)
    }
}

struct ProgramCompiler<'a> {
    program: Program,
    classes: &'a mut Classes,
    groups: usize,
    next_group: usize,
}

impl ProgramCompiler<'_> {
    fn emit(&mut self, instruction: Instruction) -> usize {
        self.program.instructions.push(instruction);
        self.program.instructions.len() - 1
    }

    /// Patches the jump target of the instruction at address `from` to point to the next
    /// instruction to be emitted.
    fn link(&mut self, from: usize) {
        let here = self.program.instructions.len();
        if let Instruction::Fork(target)
        | Instruction::Jump(target)
        | Instruction::Loop { exit: target, .. }
        | Instruction::Look { next: target, .. } = &mut self.program.instructions[from]
        {
            *target = here;
        }
    }

    fn expr(&mut self, expr: &Expr) -> Result<(), String> {
        match expr {
            Expr::Empty => {}
            Expr::Any { newline: true, .. } => self.class("(?s:.)", false)?,
            Expr::Any { crlf: true, .. } => self.class("(?R:.)", false)?,
            Expr::Any { .. } => self.class(".", false)?,
            Expr::Delegate { inner, casei } => self.class(inner, *casei)?,
            Expr::Literal { val, casei } => {
                for char in val.chars() {
                    if *casei {
                        self.class(&format!("\\x{{{:X}}}", u32::from(char)), true)?;
                    } else {
                        self.emit(Instruction::Char(char));
                    }
                }
            }
            Expr::Assertion(assertion) => {
                self.emit(Instruction::Assert(*assertion));
            }
            Expr::Concat(parts) => parts.iter().try_for_each(|part| self.expr(part))?,
            Expr::Alt(alternatives) => self.alternatives(alternatives)?,
            Expr::Group(inner) => {
                let register = 2 * self.next_group;
                self.next_group += 1;
                self.emit(Instruction::Save(register));
                self.expr(inner)?;
                self.emit(Instruction::Save(register + 1));
            }
            Expr::Backref { group, casei: false } if (1..=self.groups).contains(group) => {
                self.emit(Instruction::Backref(2 * (group - 1)));
            }
            Expr::Backref { group, casei: false } => {
                return Err(format!("it has no group {group}"));
            }
            Expr::Repeat { child, lo, hi, greedy } if lo <= hi => {
                let counter = self.program.registers;
                self.program.registers += 2;
                self.emit(Instruction::EnterLoop(counter));
                let min = *lo;
                let max = *hi;
                let greedy = *greedy;
                let head = self.emit(Instruction::Loop { counter, min, max, greedy, exit: 0 });
                self.emit(Instruction::Iterate(counter));
                self.expr(child)?;
                self.emit(Instruction::Jump(head));
                self.link(head);
            }
            Expr::LookAround(inner, kind) => {
                let behind = matches!(kind, LookAround::LookBehind | LookAround::LookBehindNeg)
                    .then(|| longest_match(inner));
                let negative = matches!(kind, LookAround::LookAheadNeg | LookAround::LookBehindNeg);
                let look = self.emit(Instruction::Look { behind, negative, next: 0 });
                self.expr(inner)?;
                self.emit(Instruction::Match);
                self.link(look);
            }
            _ => return Err("it uses syntax that ECMA-262 does not have".to_owned()),
        }
        Ok(())
    }

    fn alternatives(&mut self, alternatives: &[Expr]) -> Result<(), String> {
        let Some((last, others)) = alternatives.split_last() else { return Ok(()) };
        let mut jumps = Vec::new();
        for alternative in others {
            let fork = self.emit(Instruction::Fork(0));
            self.expr(alternative)?;
            jumps.push(self.emit(Instruction::Jump(0)));
            self.link(fork);
        }
        self.expr(last)?;
        jumps.into_iter().for_each(|jump| self.link(jump));
        Ok(())
    }

    fn class(&mut self, text: &str, case_insensitive: bool) -> Result<(), String> {
        let key = (text.to_owned(), case_insensitive);
        let class = match self.classes.get(&key) {
            Some(class) => Arc::clone(class),
            None => Arc::new(parse_class(text, case_insensitive)?),
        };
        self.classes.insert(key, Arc::clone(&class));
        self.emit(Instruction::Class(class));
        Ok(())
    }
}

fn parse_class(text: &str, case_insensitive: bool) -> Result<ClassUnicode, String> {
    let mut parser = regex_syntax::ParserBuilder::new().case_insensitive(case_insensitive).build();
    let hir = parser.parse(text).map_err(|error| super::last_line(&error))?;
    match hir.into_kind() {
        HirKind::Class(Class::Unicode(class)) => Some(class),
        HirKind::Class(Class::Bytes(class)) => class.to_unicode_class(),
        HirKind::Literal(literal) => std::str::from_utf8(&literal.0).ok().map(|text| {
            ClassUnicode::new(text.chars().map(|char| ClassUnicodeRange::new(char, char)))
        }),
        _ => None,
    }
    .ok_or_else(|| "a character class is not supported".to_owned())
}

fn count_groups(expr: &Expr) -> usize {
    usize::from(matches!(expr, Expr::Group(_)))
        + expr.children_iter().map(count_groups).sum::<usize>()
}

/// Returns an upper bound of the number of characters that `expr` matches.
fn longest_match(expr: &Expr) -> usize {
    match expr {
        Expr::Empty | Expr::Assertion(_) | Expr::LookAround(..) => 0,
        Expr::Any { .. } | Expr::Delegate { .. } => 1,
        Expr::Literal { val, .. } => val.chars().count(),
        Expr::Concat(parts) => parts.iter().map(longest_match).fold(0, usize::saturating_add),
        Expr::Alt(parts) => parts.iter().map(longest_match).max().unwrap_or(0),
        Expr::Group(inner) => longest_match(inner),
        Expr::Repeat { child, hi, .. } => longest_match(child).saturating_mul(*hi),
        _ => usize::MAX,
    }
}

enum Frame {
    Resume { address: usize, position: usize },
    Restore { register: usize, value: usize },
}

struct Matcher<'a> {
    program: &'a Program,
    text: &'a str,
    steps_left: &'a mut u64,
    registers: Vec<usize>,
    stack: Vec<Frame>,
}

impl Matcher<'_> {
    /// Executes the regex program from instruction `address` at input `position` until it reaches
    /// `Match`. If `end` is given, the match must end at that input position. On failure, the stack
    /// and the registers are restored.
    fn run(&mut self, mut address: usize, mut position: usize, end: Option<usize>) -> Option<bool> {
        let base = self.stack.len();
        let program = self.program;
        let text = self.text;
        loop {
            self.spend(1)?;
            let instruction = &program.instructions[address];
            address += 1;
            let mut advance = |wanted: &dyn Fn(char) -> bool| {
                let next = text[position..].chars().next().filter(|char| wanted(*char));
                next.map(|char| position += char.len_utf8()).is_some()
            };
            let holds = match instruction {
                Instruction::Char(wanted) => advance(&|char| char == *wanted),
                Instruction::Class(class) => advance(&|char| contains(class, char)),
                Instruction::Assert(assertion) => holds_at(*assertion, text, position),
                Instruction::Fork(other) => {
                    self.push(Frame::Resume { address: *other, position })?
                }
                Instruction::Jump(target) => {
                    address = *target;
                    true
                }
                Instruction::Save(register) => self.set(*register, position)?,
                Instruction::Backref(register) => {
                    // A group that has not matched stands for the empty string.
                    let span = self.registers[*register]..self.registers[register + 1];
                    let group = text.get(span).unwrap_or_default();
                    self.spend(group.len() as u64 / 16)?;
                    text[position..].starts_with(group).then(|| position += group.len()).is_some()
                }
                Instruction::EnterLoop(counter) => self.set(*counter, 0)?,
                Instruction::Loop { counter, min, max, greedy, exit } => {
                    let count = self.registers[*counter];
                    let was_empty = count > *min && self.registers[counter + 1] == position;
                    if count >= *max {
                        address = *exit;
                    } else if count >= *min && !was_empty {
                        let (first, second) =
                            if *greedy { (address, *exit) } else { (*exit, address) };
                        self.push(Frame::Resume { address: second, position })?;
                        address = first;
                    }
                    !was_empty
                }
                Instruction::Iterate(counter) => {
                    self.set(*counter, self.registers[*counter] + 1)?;
                    self.set(counter + 1, position)?
                }
                Instruction::Look { behind, negative, next } => {
                    let found = self.look_around(address, position, *behind)?;
                    address = *next;
                    found != *negative
                }
                Instruction::Match if end.is_none_or(|end| end == position) => return Some(true),
                Instruction::Match => false,
            };
            if !holds {
                let Some(resume) = self.backtrack(base) else { return Some(false) };
                (address, position) = resume;
            }
        }
    }

    /// Runs a look-around assertion. Its captures are kept, but later failures do not backtrack
    /// into it.
    fn look_around(
        &mut self,
        address: usize,
        position: usize,
        behind: Option<usize>,
    ) -> Option<bool> {
        let base = self.stack.len();
        let earlier = self.text[..position].char_indices().rev().map(|(at, _)| at);
        for start in [position].into_iter().chain(earlier.take(behind.unwrap_or(0))) {
            if self.run(address, start, behind.map(|_| position))? {
                let frames = self.stack.split_off(base);
                self.spend(frames.len() as u64 / 8)?;
                let restores =
                    frames.into_iter().filter(|frame| matches!(frame, Frame::Restore { .. }));
                self.stack.extend(restores);
                return Some(true);
            }
        }
        Some(false)
    }

    /// Unwinds the stack to the latest choice point above `base` and returns its address and input
    /// position.
    fn backtrack(&mut self, base: usize) -> Option<(usize, usize)> {
        while self.stack.len() > base {
            match self.stack.pop()? {
                Frame::Resume { address, position } => return Some((address, position)),
                Frame::Restore { register, value } => self.registers[register] = value,
            }
        }
        None
    }

    fn set(&mut self, register: usize, value: usize) -> Option<bool> {
        let value = std::mem::replace(&mut self.registers[register], value);
        self.push(Frame::Restore { register, value })
    }

    /// Pushes a backtracking frame. Returns `Some(true)`, or `None` if the stack is full.
    fn push(&mut self, frame: Frame) -> Option<bool> {
        self.stack.push(frame);
        (self.stack.len() <= STACK_LEN_MAX).then_some(true)
    }

    fn spend(&mut self, steps: u64) -> Option<()> {
        *self.steps_left = self.steps_left.checked_sub(steps)?;
        Some(())
    }
}

fn contains(class: &ClassUnicode, char: char) -> bool {
    let ranges = class.ranges();
    let at = ranges.partition_point(|range| range.end() < char);
    ranges.get(at).is_some_and(|range| range.start() <= char)
}

fn holds_at(assertion: Assertion, text: &str, position: usize) -> bool {
    let before = text[..position].chars().next_back();
    let after = text[position..].chars().next();
    let is_word = |char: Option<char>| char.is_some_and(regex_syntax::is_word_character);
    let ends_line = |char: Option<char>, crlf: bool| {
        char.is_none_or(|char| char == '\n' || crlf && char == '\r')
    };
    match assertion {
        Assertion::StartText => before.is_none(),
        Assertion::EndText | Assertion::EndTextIgnoreTrailingNewlines { .. } => after.is_none(),
        Assertion::StartLine { crlf } => ends_line(before, crlf),
        Assertion::EndLine { crlf } => ends_line(after, crlf),
        Assertion::WordBoundary => is_word(before) != is_word(after),
        Assertion::NotWordBoundary => is_word(before) == is_word(after),
        Assertion::LeftWordBoundary => !is_word(before) && is_word(after),
        Assertion::RightWordBoundary => is_word(before) && !is_word(after),
        Assertion::LeftWordHalfBoundary => !is_word(before),
        Assertion::RightWordHalfBoundary => !is_word(after),
    }
}
