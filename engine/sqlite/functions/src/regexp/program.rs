//! Compiles a parsed pattern for the backtracking matcher.

use std::collections::HashMap;

use fancy_regex::{Assertion, Expr, LookAround};
use regex_syntax::hir::{self, HirKind};

/// The limit on the instructions that result from expanding counted repetitions.
const COPIED_INSTRUCTIONS_MAX: usize = 1 << 17;
/// Each scan is a level of recursion in the matcher.
pub(super) const SCANS_MAX: usize = 16;
const UNBOUNDED: usize = usize::MAX;

/// Jumps are relative, so that code can be copied.
#[derive(Clone, Copy)]
pub(super) enum Instruction {
    /// Consumes characters of a class greedily.
    Run {
        class: usize,
        min: usize,
        max: usize,
    },
    /// Tries the rest of the pattern or look-ahead after each number of characters of a class. The
    /// result holds for all those positions, so `(?=.*word)` does not take quadratic time.
    Scan {
        class: usize,
        number: usize,
    },
    Assert(Assertion),
    /// Continues at the first offset, and after a failure at the second.
    Split(isize, isize),
    Jump(isize),
    /// Stores the position in a slot.
    Save(usize),
    /// Skips the next instruction if the position is still the one in a slot.
    SkipIfAt(usize),
    Backreference {
        group: usize,
        ignores_case: bool,
    },
    HasMatched {
        group: usize,
    },
    /// Matches the next `length` instructions on their own. The last of them is `Accept`.
    Nested {
        kind: Nesting,
        length: usize,
    },
    /// Moves back by a number of characters.
    Back(usize),
    Accept,
}

#[derive(Clone, Copy)]
pub(super) enum Nesting {
    Atomic,
    Positive,
    Negative,
}

/// A set of characters.
pub(super) struct Class {
    ascii: [bool; 128],
    ranges: Vec<(char, char)>,
}

impl Class {
    fn parse(source: &str) -> Result<Self, String> {
        let parsed = regex_syntax::parse(source).map_err(super::last_line)?;
        let ranges: Vec<_> = match parsed.kind() {
            HirKind::Class(hir::Class::Unicode(class)) => {
                class.iter().map(|it| (it.start(), it.end())).collect()
            }
            HirKind::Class(empty) if empty.is_empty() => Vec::new(),
            HirKind::Literal(literal) => {
                let character = String::from_utf8_lossy(&literal.0);
                character.chars().map(|it| (it, it)).collect()
            }
            _ => return Err("unsupported construct".to_owned()),
        };
        let ascii = std::array::from_fn(|code| is_within(&ranges, char::from(code as u8)));
        Ok(Self { ascii, ranges })
    }

    pub(super) fn contains(&self, character: char) -> bool {
        match self.ascii.get(character as usize) {
            Some(is_member) => *is_member,
            None => is_within(&self.ranges, character),
        }
    }
}

fn is_within(ranges: &[(char, char)], character: char) -> bool {
    let index = ranges.partition_point(|(_, last)| *last < character);
    ranges
        .get(index)
        .is_some_and(|(first, _)| *first <= character)
}

#[derive(Default)]
pub(super) struct Program {
    pub(super) code: Vec<Instruction>,
    pub(super) classes: Vec<Class>,
    /// For each group, the slot of its start. Its end has the next one.
    pub(super) groups: Vec<usize>,
    pub(super) slots: usize,
}

impl Program {
    pub(super) fn compile(tree: &Expr) -> Result<Self, String> {
        let mut compiler = Compiler {
            has_references: tree.has_descendant_or_self(|node| {
                matches!(
                    node,
                    Expr::Backref { .. } | Expr::BackrefExistsCondition { .. }
                )
            }),
            scans: 1,
            ..Compiler::default()
        };
        let class = compiler.class("(?s:.)".to_owned())?;
        let search = Fragment::of(Instruction::Scan { class, number: 0 });
        let whole = search.then(compiler.compile(tree, !compiler.has_references)?);
        if compiler.group_max > compiler.program.groups.len() {
            return Err("reference to a group that does not exist".to_owned());
        }
        compiler.program.code = whole.then(Fragment::of(Instruction::Accept)).code;
        Ok(compiler.program)
    }

    pub(super) fn bytes(&self) -> usize {
        let class_bytes = |class: &Class| size_of::<Class>() + size_of_val(&*class.ranges);
        size_of_val(&*self.code) + self.classes.iter().map(class_bytes).sum::<usize>()
    }
}

/// Code, with the least and the greatest number of characters that it consumes.
#[derive(Clone, Default)]
struct Fragment {
    code: Vec<Instruction>,
    min: usize,
    max: usize,
}

impl Fragment {
    fn of(instruction: Instruction) -> Self {
        Self::consuming(instruction, 0, 0)
    }

    fn consuming(instruction: Instruction, min: usize, max: usize) -> Self {
        let code = vec![instruction];
        Self { code, min, max }
    }

    fn length(&self) -> isize {
        self.code.len().cast_signed()
    }

    fn then(mut self, next: Self) -> Self {
        self.code.extend(next.code);
        self.min = self.min.saturating_add(next.min);
        self.max = self.max.saturating_add(next.max);
        self
    }

    fn nested(self, kind: Nesting) -> Self {
        let length = self.code.len() + 1;
        let all = Self::of(Instruction::Nested { kind, length }).then(self);
        let all = all.then(Self::of(Instruction::Accept));
        match kind {
            Nesting::Atomic => all,
            Nesting::Positive | Nesting::Negative => Self {
                min: 0,
                max: 0,
                ..all
            },
        }
    }

    fn any_of(branches: Vec<Self>) -> Self {
        let end: isize = branches
            .iter()
            .map(|branch| branch.length() + 2)
            .sum::<isize>()
            - 2;
        let mut all = Self {
            min: UNBOUNDED,
            ..Self::default()
        };
        for branch in branches {
            let is_last = all.length() + branch.length() == end;
            (all.min, all.max) = (all.min.min(branch.min), all.max.max(branch.max));
            if !is_last {
                all.code.push(Instruction::Split(1, branch.length() + 2));
            }
            all.code.extend(branch.code);
            if !is_last {
                all.code.push(Instruction::Jump(end - all.length()));
            }
        }
        all
    }
}

#[derive(Default)]
struct Compiler {
    program: Program,
    class_numbers: HashMap<String, usize>,
    /// The least and the greatest length of each group that is closed.
    group_lengths: HashMap<usize, (usize, usize)>,
    /// Without references, groups capture nothing.
    has_references: bool,
    group_max: usize,
    scans: usize,
    copied_instructions: usize,
}

impl Compiler {
    /// `may_scan` says that it only matters whether there is a match, and not which.
    fn compile(&mut self, tree: &Expr, may_scan: bool) -> Result<Fragment, String> {
        if let Some(class) = self.single_character(tree)? {
            return Ok(run(class, 1, 1));
        }
        Ok(match *tree {
            Expr::Empty => Fragment::default(),
            Expr::Assertion(assertion) => Fragment::of(Instruction::Assert(assertion)),
            Expr::Concat(ref parts) => {
                let parts = self.compile_each(parts, may_scan)?;
                parts.into_iter().fold(Fragment::default(), Fragment::then)
            }
            Expr::Alt(ref branches) => Fragment::any_of(self.compile_each(branches, may_scan)?),
            Expr::Group(ref body) if self.has_references => self.group(body)?,
            Expr::Group(ref body) => self.compile(body, may_scan)?,
            Expr::Repeat {
                ref child,
                lo,
                hi,
                greedy,
            } if lo <= hi => match self.single_character(child)? {
                Some(class) if may_scan && hi == UNBOUNDED && self.scans < SCANS_MAX => {
                    self.scan(class, lo)
                }
                Some(class) if greedy => run(class, lo, hi),
                _ => self.repeat(child, lo, hi, greedy)?,
            },
            Expr::LookAround(ref body, kind) => self.look_around(body, kind)?,
            Expr::AtomicGroup(ref body) => self.compile(body, false)?.nested(Nesting::Atomic),
            Expr::Backref {
                group: group @ 1..,
                casei: ignores_case,
            } => {
                self.group_max = self.group_max.max(group);
                let (min, max) = *self.group_lengths.get(&group).unwrap_or(&(0, UNBOUNDED));
                Fragment::consuming(
                    Instruction::Backreference {
                        group,
                        ignores_case,
                    },
                    min,
                    max,
                )
            }
            Expr::BackrefExistsCondition {
                group: group @ 1..,
                relative_recursion_level: None,
            } => {
                self.group_max = self.group_max.max(group);
                Fragment::of(Instruction::HasMatched { group })
            }
            Expr::Conditional {
                ref condition,
                ref true_branch,
                ref false_branch,
            } => self.conditional(condition, true_branch, false_branch)?,
            _ => return Err("unsupported construct".to_owned()),
        })
    }

    fn compile_each(&mut self, trees: &[Expr], may_scan: bool) -> Result<Vec<Fragment>, String> {
        trees
            .iter()
            .map(|tree| self.compile(tree, may_scan))
            .collect()
    }

    /// The class of a pattern that matches exactly one character.
    fn single_character(&mut self, tree: &Expr) -> Result<Option<usize>, String> {
        match tree {
            Expr::Any { .. } | Expr::Delegate { .. } => {}
            Expr::Literal { val, .. } if val.chars().count() == 1 => {}
            _ => return Ok(None),
        }
        let mut source = String::new();
        tree.to_str(&mut source, 0);
        self.class(source).map(Some)
    }

    fn class(&mut self, source: String) -> Result<usize, String> {
        if let Some(number) = self.class_numbers.get(&source) {
            return Ok(*number);
        }
        let number = self.program.classes.len();
        self.program.classes.push(Class::parse(&source)?);
        self.class_numbers.insert(source, number);
        Ok(number)
    }

    fn new_slots(&mut self, count: usize) -> usize {
        self.program.slots += count;
        self.program.slots - count
    }

    fn charge_copies(&mut self, instructions: usize) -> Result<(), String> {
        self.copied_instructions = self.copied_instructions.saturating_add(instructions);
        if self.copied_instructions <= COPIED_INSTRUCTIONS_MAX {
            Ok(())
        } else {
            Err("its repetitions exceed the size limit".to_owned())
        }
    }

    fn scan(&mut self, class: usize, min: usize) -> Fragment {
        let number = self.scans;
        self.scans += 1;
        let scan = Fragment::consuming(Instruction::Scan { class, number }, 0, UNBOUNDED);
        run(class, min, min).then(scan)
    }

    fn group(&mut self, body: &Expr) -> Result<Fragment, String> {
        let slot = self.new_slots(2);
        self.program.groups.push(slot);
        let number = self.program.groups.len();
        let body = self.compile(body, false)?;
        self.group_lengths.insert(number, (body.min, body.max));
        let [start, end] = [slot, slot + 1].map(|slot| Fragment::of(Instruction::Save(slot)));
        Ok(start.then(body).then(end))
    }

    fn repeat(
        &mut self,
        body: &Expr,
        min: usize,
        max: usize,
        is_greedy: bool,
    ) -> Result<Fragment, String> {
        let body = self.compile(body, false)?;
        let optional = if max == UNBOUNDED { 1 } else { max - min };
        let extra_copies = min.saturating_add(optional).saturating_sub(1);
        self.charge_copies(extra_copies.saturating_mul(body.code.len() + 1))?;
        let split = |exit| {
            if is_greedy {
                Instruction::Split(1, exit)
            } else {
                Instruction::Split(exit, 1)
            }
        };
        let mut code = body.code.repeat(min);
        let length = body.length();
        if max != UNBOUNDED {
            for left in (1..=optional.cast_signed()).rev() {
                code.push(split(left * (length + 1)));
                code.extend(&body.code);
            }
        } else if body.min > 0 {
            code.push(split(length + 2));
            code.extend(&body.code);
            code.push(Instruction::Jump(-length - 1));
        } else {
            // An iteration that consumes nothing ends the loop.
            let slot = self.new_slots(1);
            code.extend([split(length + 4), Instruction::Save(slot)]);
            code.extend(&body.code);
            code.extend([Instruction::SkipIfAt(slot), Instruction::Jump(-length - 3)]);
        }
        let (min, max) = (body.min.saturating_mul(min), body.max.saturating_mul(max));
        Ok(Fragment { code, min, max })
    }

    fn look_around(&mut self, body: &Expr, kind: LookAround) -> Result<Fragment, String> {
        let body = match kind {
            LookAround::LookAhead | LookAround::LookAheadNeg => {
                self.compile(body, !self.has_references)?
            }
            LookAround::LookBehind | LookAround::LookBehindNeg => self.look_behind(body)?,
        };
        Ok(body.nested(match kind {
            LookAround::LookAhead | LookAround::LookBehind => Nesting::Positive,
            LookAround::LookAheadNeg | LookAround::LookBehindNeg => Nesting::Negative,
        }))
    }

    fn look_behind(&mut self, body: &Expr) -> Result<Fragment, String> {
        if let Expr::Alt(branches) = body {
            let branches = branches.iter().map(|branch| self.look_behind(branch));
            return branches.collect::<Result<_, _>>().map(Fragment::any_of);
        }
        let body = self.compile(body, false)?;
        if body.min != body.max {
            return Err("a look-behind must have a fixed length".to_owned());
        }
        Ok(Fragment::of(Instruction::Back(body.min)).then(body))
    }

    fn conditional(&mut self, condition: &Expr, yes: &Expr, no: &Expr) -> Result<Fragment, String> {
        let condition = self.compile(condition, false)?;
        self.charge_copies(condition.code.len())?;
        let holds = condition.clone().nested(Nesting::Atomic);
        let yes = holds.then(self.compile(yes, false)?);
        let no = condition
            .nested(Nesting::Negative)
            .then(self.compile(no, false)?);
        Ok(Fragment::any_of(vec![yes, no]))
    }
}

fn run(class: usize, min: usize, max: usize) -> Fragment {
    Fragment::consuming(Instruction::Run { class, min, max }, min, max)
}
