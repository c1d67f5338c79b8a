//! A backtracking matcher that counts all of its work, and stops at a limit.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use fancy_regex::Assertion;

use super::program::{Instruction, Nesting, Program, SCANS_MAX};

const FRAMES_MAX: usize = 1 << 20;
/// If memory is short, only one match at a time has more frames than this.
const DEEP_FRAMES: usize = 1 << 14;
/// Comparing this many bytes counts as one step.
const BYTES_PER_STEP: usize = 16;

static DEEP_MATCH: Mutex<()> = Mutex::new(());
static DEEP_BYTES: AtomicUsize = AtomicUsize::new(0);

/// The memory of the one deep match, if memory is short.
pub(crate) fn deep_bytes() -> usize {
    DEEP_BYTES.load(Ordering::Relaxed)
}

/// The match needs too many steps or too much memory.
#[derive(Debug, PartialEq)]
pub(super) struct TooExpensive;

type Result<T> = std::result::Result<T, TooExpensive>;

/// The index of an instruction, and a byte offset in the text.
type State = (usize, usize);

/// What to do after a failure.
enum Frame {
    Resume(State),
    /// Resumes one character before the state, and then before that, down to an offset.
    GiveBack(State, usize),
    /// Restores the value of a slot.
    Undo(usize, Option<usize>),
}

/// The result of a scan from any offset in a range.
#[derive(Clone, Copy)]
struct Scanned {
    first: usize,
    last: usize,
    is_match: bool,
}

struct Matcher<'a> {
    program: &'a Program,
    text: &'a str,
    steps_left: usize,
    frames: Vec<Frame>,
    /// Released after the frames.
    turn: Option<MutexGuard<'static, ()>>,
    slots: Vec<Option<usize>>,
    scanned: [Option<Scanned>; SCANS_MAX],
}

pub(super) fn is_match(program: &Program, text: &str, steps_max: usize) -> Result<bool> {
    let mut matcher = Matcher {
        program,
        text,
        steps_left: steps_max,
        frames: Vec::new(),
        turn: None,
        slots: vec![None; program.slots],
        scanned: [None; SCANS_MAX],
    };
    let end = matcher.run((0, 0));
    if matcher.turn.is_some() {
        DEEP_BYTES.store(0, Ordering::Relaxed);
    }
    Ok(end?.is_some())
}

impl Matcher<'_> {
    fn charge(&mut self, steps: usize) -> Result<()> {
        self.steps_left = self.steps_left.checked_sub(steps).ok_or(TooExpensive)?;
        Ok(())
    }

    fn push(&mut self, frame: Frame) -> Result<()> {
        if self.frames.len() == FRAMES_MAX {
            return Err(TooExpensive);
        }
        let count = self.frames.len();
        if count >= DEEP_FRAMES && count.is_power_of_two() && super::is_memory_short() {
            let lock = || DEEP_MATCH.lock().unwrap_or_else(PoisonError::into_inner);
            self.turn.get_or_insert_with(lock);
            DEEP_BYTES.fetch_max(2 * count * size_of::<Frame>(), Ordering::Relaxed);
        }
        self.frames.push(frame);
        Ok(())
    }

    /// Runs up to an `Accept`, and returns the offset there. A match is never retried.
    fn run(&mut self, mut state: State) -> Result<Option<usize>> {
        let base = self.frames.len();
        loop {
            self.charge(1)?;
            let (index, at) = state;
            let next = match self.program.code[index] {
                Instruction::Accept => break,
                Instruction::Scan { class, number } => {
                    if self.scan(state, class, number)? {
                        break;
                    } else {
                        None
                    }
                }
                Instruction::Split(first, second) => {
                    self.push(Frame::Resume((index.wrapping_add_signed(second), at)))?;
                    Some((index.wrapping_add_signed(first), at))
                }
                Instruction::Jump(offset) => Some((index.wrapping_add_signed(offset), at)),
                Instruction::SkipIfAt(slot) => {
                    Some((index + 1 + usize::from(self.slots[slot] == Some(at)), at))
                }
                Instruction::Nested { kind, length } => {
                    self.nested(state, kind)?.map(|at| (index + 1 + length, at))
                }
                Instruction::Run { class, min, max } => self.consume(state, class, min, max)?,
                Instruction::Assert(assertion) => {
                    self.holds(assertion, at).then_some((index + 1, at))
                }
                Instruction::Save(slot) => {
                    self.push(Frame::Undo(slot, self.slots[slot]))?;
                    self.slots[slot] = Some(at);
                    Some((index + 1, at))
                }
                Instruction::Backreference {
                    group,
                    ignores_case,
                } => self
                    .repeats(group, at, ignores_case)?
                    .map(|at| (index + 1, at)),
                Instruction::HasMatched { group } => self.span(group).map(|_| (index + 1, at)),
                Instruction::Back(count) => self.back(at, count)?.map(|at| (index + 1, at)),
            };
            match next.or_else(|| self.backtrack(base)) {
                Some(next) => state = next,
                None => return Ok(None),
            }
        }
        self.charge(self.frames.len() - base)?;
        let is_choice = |frame: &mut Frame| !matches!(frame, Frame::Undo(..));
        self.frames.extract_if(base.., is_choice).for_each(drop);
        Ok(Some(state.1))
    }

    fn backtrack(&mut self, base: usize) -> Option<State> {
        while self.frames.len() > base {
            match self.frames.pop()? {
                Frame::Resume(state) => return Some(state),
                Frame::GiveBack((index, at), floor) => {
                    let at = self.text.floor_char_boundary(at - 1);
                    if at > floor {
                        self.frames.push(Frame::GiveBack((index, at), floor));
                    }
                    return Some((index, at));
                }
                Frame::Undo(slot, value) => self.slots[slot] = value,
            }
        }
        None
    }

    /// The offset after the next character, if it is in a class.
    fn advance(&self, at: usize, class: usize) -> Option<usize> {
        let character = self.text[at..].chars().next()?;
        let is_member = self.program.classes[class].contains(character);
        is_member.then(|| at + character.len_utf8())
    }

    fn consume(
        &mut self,
        (index, mut at): State,
        class: usize,
        min: usize,
        max: usize,
    ) -> Result<Option<State>> {
        let (mut count, mut floor) = (0, at);
        while count < max
            && let Some(next) = self.advance(at, class)
        {
            (count, at) = (count + 1, next);
            if count == min {
                floor = at;
            }
        }
        self.charge(count)?;
        if count > min {
            self.push(Frame::GiveBack((index + 1, at), floor))?;
        }
        Ok((count >= min).then_some((index + 1, at)))
    }

    fn scan(&mut self, (index, first): State, class: usize, number: usize) -> Result<bool> {
        if let Some(known) = self.scanned[number]
            && (known.first..=known.last).contains(&first)
        {
            return Ok(known.is_match);
        }
        let mut last = first;
        let is_match = loop {
            if self.run((index + 1, last))?.is_some() {
                break true;
            }
            match self.advance(last, class) {
                Some(next) => last = next,
                None => break false,
            }
        };
        self.scanned[number] = Some(Scanned {
            first,
            last,
            is_match,
        });
        Ok(is_match)
    }

    fn nested(&mut self, (index, at): State, kind: Nesting) -> Result<Option<usize>> {
        let end = self.run((index + 1, at))?;
        Ok(match kind {
            Nesting::Atomic => end,
            Nesting::Positive => end.is_some().then_some(at),
            Nesting::Negative => end.is_none().then_some(at),
        })
    }

    fn back(&mut self, mut at: usize, count: usize) -> Result<Option<usize>> {
        for _ in 0..count {
            self.charge(1)?;
            let Some(before) = at.checked_sub(1) else {
                return Ok(None);
            };
            at = self.text.floor_char_boundary(before);
        }
        Ok(Some(at))
    }

    fn span(&self, group: usize) -> Option<(usize, usize)> {
        let slot = self.program.groups[group - 1];
        self.slots[slot].zip(self.slots[slot + 1])
    }

    /// The offset after a repetition of what a group has captured.
    fn repeats(&mut self, group: usize, at: usize, ignores_case: bool) -> Result<Option<usize>> {
        let text = self.text;
        let Some(captured) = self
            .span(group)
            .and_then(|(start, end)| text.get(start..end))
        else {
            return Ok(None);
        };
        if !ignores_case {
            // Most comparisons end at the first byte.
            if captured.as_bytes().first() == text.as_bytes().get(at) {
                self.charge(captured.len() / BYTES_PER_STEP)?;
            }
            return Ok(text[at..]
                .starts_with(captured)
                .then_some(at + captured.len()));
        }
        let mut rest = text[at..].chars();
        for expected in captured.chars() {
            self.charge(1)?;
            let is_same = |it: char| {
                it.to_lowercase().eq(expected.to_lowercase())
                    || it.to_uppercase().eq(expected.to_uppercase())
            };
            if !rest.next().is_some_and(is_same) {
                return Ok(None);
            }
        }
        Ok(Some(text.len() - rest.as_str().len()))
    }

    fn holds(&self, assertion: Assertion, at: usize) -> bool {
        let (before, after) = self.text.split_at(at);
        let (before, after) = (before.chars().next_back(), after.chars().next());
        let is_word = |it: Option<char>| it.is_some_and(regex_syntax::is_word_character);
        match assertion {
            Assertion::StartText => before.is_none(),
            Assertion::EndText => after.is_none(),
            Assertion::StartLine { .. } => before.is_none_or(|it| it == '\n'),
            Assertion::EndLine { .. } => after.is_none_or(|it| it == '\n'),
            Assertion::WordBoundary => is_word(before) != is_word(after),
            Assertion::NotWordBoundary => is_word(before) == is_word(after),
            _ => unreachable!("`cost::is_supported` rejects {assertion:?}"),
        }
    }
}
