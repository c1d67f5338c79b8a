//! Warnings about the unit `M`, which can mean months or minutes.

/// The warning for a valid duration with the unit `M`, which is easily meant as minutes.
pub fn months_warning(duration: &str) -> Option<String> {
    has_capital_m(duration).then(|| {
        format!(
            "M in {:?} means months: write m for minutes, or months to avoid this warning",
            duration.trim()
        )
    })
}

/// The warning for a valid point in time such as `5M ago`. Its units ignore case, unlike those of
/// durations.
pub fn minutes_warning(time: &str) -> Option<String> {
    has_capital_m(time).then(|| {
        format!(
            "M in {:?} means minutes, unlike in durations: write months for months, or m to avoid \
             this warning",
            time.trim()
        )
    })
}

fn has_capital_m(text: &str) -> bool {
    let mut units = text.split(|it: char| !it.is_alphabetic());
    units.any(|unit| unit == "M")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_unit_m_in_upper_case_is_reported() {
        for text in ["5M", " 5 M", "1M2d", "1y 1.5M"] {
            assert!(months_warning(text).is_some(), "{text}");
        }
        for text in ["5m", "5months", "5ms", "0"] {
            assert_eq!(months_warning(text), None, "{text}");
        }
    }

    #[test]
    fn a_point_in_time_with_a_capital_m_is_reported() {
        for text in ["5M ago", "-1h5M"] {
            assert!(minutes_warning(text).unwrap().contains("means minutes"));
        }
        for text in ["5m ago", "2 Months ago", "2030-07-01 2:15 PM"] {
            assert_eq!(minutes_warning(text), None, "{text}");
        }
    }
}
