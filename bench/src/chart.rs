//! A grouped bar chart, as a standalone SVG.
//!
//! It has no background, and its mid-tone colours are readable on light and dark pages. A media
//! query would follow the browser's theme, which can differ from that of the embedding page.

use crate::html::{escaped, put};

const TEXT_COLOUR: &str = "#737d89";
/// In the order of the series.
const COLOURS: [&str; 3] = ["#258cf5", "#98a1ad", "#e08e0b"];
const BOLD: &str = " font-weight=\"bold\"";

const PANEL_WIDTH: usize = 325;
/// Leaves space for the value after the longest bar.
const BAR_WIDTH_MAX: f64 = 240.0;
const BAR_PITCH: usize = 18;
const GROUP_GAP: usize = 14;
const LEGEND_Y: usize = 44;
const PANEL_TITLE_Y: usize = 76;
const BARS_Y: usize = 88;
/// An upper estimate for the font size.
const CHARACTER_WIDTH: usize = 8;

/// Panels side by side. Each has a row for every group, with a bar for every series.
pub(crate) struct Chart {
    pub(crate) title: String,
    /// The first series is emphasised.
    pub(crate) series: Vec<String>,
    pub(crate) groups: Vec<String>,
    pub(crate) panels: Vec<Panel>,
    pub(crate) footnote: Option<&'static str>,
}

/// Bars on one scale.
pub(crate) struct Panel {
    pub(crate) title: String,
    pub(crate) bars: Vec<Bar>,
}

pub(crate) struct Bar {
    /// Indexes into [`Chart::groups`] and [`Chart::series`].
    pub(crate) group: usize,
    pub(crate) series: usize,
    pub(crate) value: f64,
    pub(crate) label: String,
}

impl Chart {
    pub(crate) fn to_svg(&self) -> String {
        let bottom = self.group_y(self.groups.len());
        let height = bottom + usize::from(self.footnote.is_some()) * BAR_PITCH;
        let mut svg = self.heading(height);
        for (group, name) in self.groups.iter().enumerate() {
            let y = self.group_y(group) + self.series.len() * BAR_PITCH / 2 + 3;
            put_text(&mut svg, (0, y), "", name);
        }
        for (number, Panel { title, bars }) in self.panels.iter().enumerate() {
            let x = self.panel_x(number);
            put_text(&mut svg, (x, PANEL_TITLE_Y), BOLD, title);
            let longest = bars.iter().map(|bar| bar.value).fold(0.0, f64::max);
            for bar in bars {
                let y = self.group_y(bar.group) + bar.series * BAR_PITCH;
                let width = ((bar.value / longest * BAR_WIDTH_MAX).round() as usize).max(1);
                put_bar(&mut svg, (x, y), width, bar.series);
                let style = if bar.series == 0 { BOLD } else { "" };
                put_text(&mut svg, (x + width + 6, y + 12), style, &bar.label);
            }
        }
        if let Some(footnote) = self.footnote {
            put_text(&mut svg, (0, bottom + 10), "", footnote);
        }
        svg + "</svg>\n"
    }

    /// The opening tag, the title and the legend.
    fn heading(&self, height: usize) -> String {
        // The title is bold, and larger than other text.
        let title_width = text_width(&self.title) * 5 / 4;
        let width = self.panel_x(self.panels.len()).max(title_width);
        let title = escaped(&self.title);
        let mut svg = format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{width}\" height=\"{height}\" \
             viewBox=\"0 0 {width} {height}\" role=\"img\" font-family=\"sans-serif\" \
             font-size=\"14\" fill=\"{TEXT_COLOUR}\">\n<title>{title}</title>\n"
        );
        let style = format!("{BOLD} font-size=\"16\"");
        put_text(&mut svg, (0, 18), &style, &self.title);
        let mut x = 0;
        for (series, name) in self.series.iter().enumerate() {
            put_bar(&mut svg, (x, LEGEND_Y - 12), 14, series);
            put_text(&mut svg, (x + 20, LEGEND_Y), "", name);
            x += 36 + text_width(name);
        }
        svg
    }

    fn panel_x(&self, panel: usize) -> usize {
        let labels = self.groups.iter().map(|name| text_width(name)).max();
        labels.unwrap_or(0) + GROUP_GAP + panel * PANEL_WIDTH
    }

    fn group_y(&self, group: usize) -> usize {
        BARS_Y + group * (self.series.len() * BAR_PITCH + GROUP_GAP)
    }
}

fn text_width(text: &str) -> usize {
    CHARACTER_WIDTH * text.chars().count()
}

fn put_text(svg: &mut String, (x, y): (usize, usize), attributes: &str, text: &str) {
    let text = escaped(text);
    put(
        svg,
        format_args!("<text x=\"{x}\" y=\"{y}\"{attributes}>{text}</text>\n"),
    );
}

fn put_bar(svg: &mut String, (x, y): (usize, usize), width: usize, series: usize) {
    let colour = COLOURS[series % COLOURS.len()];
    put(
        svg,
        format_args!(
            "<rect x=\"{x}\" y=\"{y}\" width=\"{width}\" height=\"14\" fill=\"{colour}\"/>\n"
        ),
    );
}
