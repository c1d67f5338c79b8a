//! Worst-case cost estimates for parsed patterns. The parser limits the depth of the recursion.

use fancy_regex::{Assertion, Expr};

fn is_regular_node(node: &Expr) -> bool {
    matches!(
        node,
        Expr::Empty
            | Expr::Any { .. }
            | Expr::Literal { .. }
            | Expr::Delegate { .. }
            | Expr::Concat(_)
            | Expr::Alt(_)
            | Expr::Group(_)
            | Expr::Repeat { .. }
            | Expr::Assertion(
                Assertion::StartText
                    | Assertion::EndText
                    | Assertion::StartLine { .. }
                    | Assertion::EndLine { .. }
                    | Assertion::WordBoundary
                    | Assertion::NotWordBoundary
            )
    )
}

/// Whether a finite automaton can match the pattern.
pub(super) fn is_regular(tree: &Expr) -> bool {
    is_regular_node(tree) && tree.children_iter().all(is_regular)
}

/// Rejects extensions that Python lacks, such as recursion.
pub(super) fn is_supported(tree: &Expr) -> bool {
    let is_known = matches!(
        tree,
        Expr::LookAround(..)
            | Expr::Backref { .. }
            | Expr::AtomicGroup(_)
            | Expr::Conditional { .. }
            | Expr::BackrefExistsCondition { .. }
    );
    (is_known || is_regular_node(tree)) && tree.children_iter().all(is_supported)
}

fn sum(tree: &Expr, cost: impl Fn(&Expr) -> usize) -> usize {
    let costs = tree.children_iter().map(cost);
    costs.fold(0, usize::saturating_add).max(1)
}

/// The number of leaves after counted repetitions are expanded.
pub(super) fn size(tree: &Expr) -> usize {
    let copies = match *tree {
        Expr::Repeat { lo, hi, .. } if hi == usize::MAX => lo,
        Expr::Repeat { hi, .. } => hi,
        _ => 1,
    };
    sum(tree, size).saturating_mul(copies.max(1))
}

/// The number of classes that are expensive before any size limit applies. Each `\w` takes
/// kilobytes, and case folding takes milliseconds for a class that spans most of Unicode.
pub(super) fn large_classes(tree: &Expr) -> usize {
    let Expr::Delegate { inner, casei } = tree else {
        return tree.children_iter().map(large_classes).sum();
    };
    let has_any = |names: [&str; 2]| names.iter().any(|name| inner.contains(name));
    let has_wide_range = inner.contains('-') && inner.chars().any(|member| member > '\u{fff}');
    let is_wide = inner.starts_with('[') && (has_wide_range || has_any([r"\D", r"\S"]));
    usize::from(has_any([r"\w", r"\W"]) || (*casei && is_wide))
}
