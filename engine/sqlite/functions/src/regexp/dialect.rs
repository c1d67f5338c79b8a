//! Translation from Python's regular expression syntax to that of `fancy_regex`.

use std::str::Chars;

/// Rewrites the constructs whose meaning differs. The parser finds the remaining syntax errors.
pub(super) fn translate(pattern: &str, has_final_newline: bool) -> Result<String, String> {
    let is_verbose = is_verbose(pattern);
    let mut output = String::new();
    let mut rest = pattern.chars();
    while let Some(character) = rest.next() {
        match character {
            '\\' => output += &escape(&mut rest, false)?,
            '[' => output += &class(&mut rest)?,
            '(' if rest.as_str().starts_with("?#") => {
                rest.find(|next| *next == ')').ok_or("unclosed comment")?;
            }
            '#' if is_verbose => _ = rest.find(|next| *next == '\n'),
            // At the end of the pattern, consuming the newline avoids a look-ahead.
            '$' if has_final_newline && rest.as_str().is_empty() => output += r"(?:$|\n\z)",
            '$' if has_final_newline => output += r"(?:$|(?=\n\z))",
            _ => output.push(character),
        }
    }
    Ok(output)
}

/// Whether the flag groups at the start of the pattern enable comments.
fn is_verbose(mut pattern: &str) -> bool {
    while let Some((flags, rest)) = pattern.strip_prefix("(?").and_then(|s| s.split_once(')'))
        && flags.bytes().all(|flag| flag.is_ascii_alphabetic())
    {
        if flags.contains('x') {
            return true;
        }
        pattern = rest;
    }
    false
}

fn literal(character: char) -> String {
    format!(r"\x{{{:x}}}", u32::from(character))
}

/// Translates a class after its `[`. Python has no nested classes or set operations.
fn class(rest: &mut Chars<'_>) -> Result<String, String> {
    let mut output = String::from("[");
    if rest.as_str().starts_with('^') {
        output.extend(rest.next());
    }
    let member = |rest: &mut Chars<'_>| match rest.next() {
        Some('\\') => escape(rest, true),
        Some(character) => Ok(literal(character)),
        None => Err("unclosed character class".to_owned()),
    };
    // The first member may be `]`.
    loop {
        output += &member(rest)?;
        if rest.as_str().starts_with('-') && !rest.as_str().starts_with("-]") {
            output.extend(rest.next());
            output += &member(rest)?;
        }
        if rest.as_str().starts_with(']') {
            output.extend(rest.next());
            return Ok(output);
        }
    }
}

/// Translates an escape sequence after its backslash.
fn escape(rest: &mut Chars<'_>, is_in_class: bool) -> Result<String, String> {
    let start = rest.as_str();
    let octal_digits = start
        .bytes()
        .take(3)
        .take_while(|b| matches!(b, b'0'..=b'7'));
    let octal_digits = octal_digits.count();
    if octal_digits == 3 || start.starts_with('0') || (is_in_class && octal_digits > 0) {
        return code_point(rest, octal_digits, 8);
    }
    Ok(match rest.next().ok_or("backslash at the end")? {
        'x' => code_point(rest, 2, 16)?,
        'u' => code_point(rest, 4, 16)?,
        'U' => code_point(rest, 8, 16)?,
        'a' => literal('\x07'),
        'v' => literal('\x0b'),
        'b' if is_in_class => literal('\x08'),
        'Z' | 'z' if !is_in_class => r"\z".to_owned(),
        name @ ('A' | 'b' | 'B' | '1'..='9') if !is_in_class => format!(r"\{name}"),
        name @ ('d' | 'D' | 's' | 'S' | 'w' | 'W' | 'f' | 'n' | 'r' | 't') => format!(r"\{name}"),
        name if name.is_ascii_alphanumeric() => return Err(format!(r"unsupported escape \{name}")),
        character => literal(character),
    })
}

fn code_point(rest: &mut Chars<'_>, digits: usize, radix: u32) -> Result<String, String> {
    (0..digits)
        .try_fold(0, |code, _| {
            Some(code * radix + rest.next()?.to_digit(radix)?)
        })
        .and_then(char::from_u32)
        .map(literal)
        .ok_or_else(|| "invalid character code".to_owned())
}
