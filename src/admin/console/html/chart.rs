//! Charts as inline SVG. Only the plot is stretched to the width of the page. Labels are HTML, so they keep their size.

use std::fmt::Write;

use maud::{Markup, html};

use super::units::{clock, duration};

/// Width and height of the plot in its own coordinates.
const SIZE: f64 = 1000.0;

pub struct Line<'a> {
    pub label: &'a str,
    /// One for each time of the chart. `None` interrupts the line.
    pub values: Vec<Option<f64>>,
}

/// Values over time, from `span_ms` before the last time.
pub struct TimeChart<'a> {
    pub title: &'a str,
    pub times_ms: Vec<i64>,
    pub span_ms: i64,
    pub lines: Vec<Line<'a>>,
    pub unit: fn(f64) -> String,
}

impl TimeChart<'_> {
    pub fn render(&self) -> Markup {
        let values = || self.lines.iter().flat_map(|line| line.values.iter().flatten().copied());
        let top = axis_top(values().fold(0.0, f64::max));
        let ago = |part: f64| format!("{} ago", duration(self.span_ms as f64 / 1000.0 * part));
        html! {
            figure.card.chart {
                figcaption {
                    h2 { (self.title) }
                    ul.legend {
                        @for (index, line) in self.lines.iter().enumerate() {
                            li {
                                span class={ "key c" (index) } {}
                                (line.label)
                                @if let Some(Some(value)) = line.values.last() { " " b { ((self.unit)(*value)) } }
                            }
                        }
                    }
                }
                @if values().next().is_none() {
                    p.empty { "No measurements yet." }
                } @else {
                    div.plot {
                        div.y aria-hidden="true" {
                            span { ((self.unit)(top)) } span { ((self.unit)(top / 2.0)) } span { "0" }
                        }
                        (self.plot(top))
                        div.x aria-hidden="true" { span { (ago(1.0)) } span { (ago(0.5)) } span { "now" } }
                    }
                }
            }
        }
    }

    fn plot(&self, top: f64) -> Markup {
        let label = format!("{} over time, between 0 and {}", self.title, (self.unit)(top));
        html! {
            svg viewBox="0 0 1000 1000" preserveAspectRatio="none" role="img" aria-label=(label) {
                path.grid d="M0 0H1000M0 500H1000M0 1000H1000" {}
                @for (index, line) in self.lines.iter().enumerate() {
                    path class={ "line c" (index) } d=(self.path(line, top)) {}
                }
                @for (index, time) in self.times_ms.iter().enumerate() {
                    @let left = self.x(self.times_ms[index.saturating_sub(1)]);
                    rect.hover x=(left) y="0" width=((self.x(*time) - left).max(0.0)) height="1000" {
                        title {
                            (clock(*time))
                            @for line in &self.lines {
                                @if let Some(value) = line.values[index] { "\n" (line.label) ": " ((self.unit)(value)) }
                            }
                        }
                    }
                }
            }
        }
    }

    fn x(&self, time_ms: i64) -> f64 {
        let age = self.times_ms.last().map_or(0, |last| last.saturating_sub(time_ms));
        (SIZE - SIZE * age as f64 / self.span_ms.max(1) as f64).max(0.0).round()
    }

    /// A single value is a segment of length 0, which its round ends make a dot.
    fn path(&self, line: &Line, top: f64) -> String {
        let mut path = String::new();
        let mut is_connected = false;
        for (time, value) in self.times_ms.iter().zip(&line.values) {
            if let Some(value) = value {
                let x = self.x(*time);
                let y = (SIZE - SIZE * value / top).round();
                // Writing to a string never fails.
                let _ = if is_connected { write!(path, "L{x} {y}") } else { write!(path, "M{x} {y}h0") };
            }
            is_connected = value.is_some();
        }
        path
    }
}

/// The next round number from `max` on whose half is round too.
fn axis_top(max: f64) -> f64 {
    if max <= 0.0 {
        return 1.0;
    }
    let power = 10f64.powf(max.log10().floor());
    [1.0, 2.0, 3.0, 4.0, 6.0, 8.0].into_iter().map(|step| step * power).find(|top| *top >= max).unwrap_or(10.0 * power)
}

/// A horizontal bar with one colour for each part. `full` is the value of the whole width. The numbers must be next to
/// it, because screen readers skip it.
pub fn bar(parts: &[f64], full: f64) -> Markup {
    let scale = if full > 0.0 { 100.0 / full } else { 0.0 };
    let percent = |value: f64| format!("{:.2}%", value * scale);
    html! {
        svg.bar aria-hidden="true" {
            @for (index, part) in parts.iter().enumerate() {
                rect class={ "c" (index) }
                x=(percent(parts[..index].iter().sum())) width=(percent(*part)) height="100%" {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_value_interrupts_the_line() {
        let line = Line { label: "p99", values: vec![Some(1.0), Some(2.0), None, Some(4.0)] };
        let chart = TimeChart { title: "", times_ms: vec![10, 20, 30, 40], span_ms: 40, lines: vec![], unit: duration };
        assert_eq!(chart.path(&line, axis_top(3.5)), "M250 750h0L500 500M1000 0h0");
    }
}
