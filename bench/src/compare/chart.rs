//! SVG charts of the results.

use std::slice;

use super::results::{Metric, Row, Run, System};

/// By system; distinct for colour-blind readers too.
pub(super) const COLORS: [&str; 4] = ["#0072b2", "#e69f00", "#8c8c8c", "#56b4e9"];
/// The cell of one workload in the bar chart, and its longest bar.
const CELL: Point = (300.0, 110.0);
const BAR: f64 = 215.0;
/// The corners of a line chart's plot area.
const ORIGIN: Point = (60.0, 280.0);
const CORNER: Point = (560.0, 65.0);
/// A logarithmic axis cannot show zero.
const MIN_MS: f64 = 0.01;

type Point = (f64, f64);

#[derive(Default)]
struct Svg(String);

impl Svg {
    fn text(&mut self, (x, y): Point, anchor: &str, text: &str) {
        self.0 += &format!(
            "<text x='{x:.0}' y='{y:.0}' text-anchor='{anchor}'>{}</text>\n",
            escape(text)
        );
    }

    fn heading(&mut self, (x, y): Point, text: &str) {
        self.0 += &format!(
            "<text x='{x:.0}' y='{y:.0}' font-weight='bold'>{}</text>\n",
            escape(text)
        );
    }

    fn bar(&mut self, (x, y): Point, width: f64, color: &str) {
        self.0 += &format!("<rect x='{x:.0}' y='{y:.0}' width='{width:.1}' height='12' fill='{color}'/>\n");
    }

    fn line(&mut self, points: impl IntoIterator<Item = Point>, color: &str) {
        let points = points
            .into_iter()
            .map(|(x, y)| format!("{x:.1},{y:.1}"))
            .collect::<Vec<_>>()
            .join(" ");
        self.0 += &format!("<polyline points='{points}' fill='none' stroke='{color}' stroke-width='1.4'/>\n");
    }

    /// Adds title and legend. The white background keeps the chart readable on dark pages.
    fn finish(mut self, (width, height): Point, title: &str, systems: &[System]) -> String {
        self.heading((15.0, 22.0), title);
        for (&system, x) in systems.iter().zip([15.0, 140.0, 290.0, 450.0]) {
            self.bar((x, 34.0), 12.0, COLORS[system as usize]);
            self.text((x + 18.0, 44.0), "start", &system.title());
        }
        format!(
            "<svg xmlns='http://www.w3.org/2000/svg' width='{width}' height='{height}' viewBox='0 0 {width} {height}' \
             role='img' font-family='Helvetica, Arial, sans-serif' font-size='12' fill='#222'><title>{}</title>\n\
             <rect width='{width}' height='{height}' fill='#fff'/>\n{}</svg>\n",
            escape(title),
            self.0
        )
    }
}

/// The main metric of each row; all rows have the same number of replicas.
pub(super) fn bars(rows: &[Row]) -> String {
    let mut svg = Svg::default();
    for (index, row) in rows.iter().enumerate() {
        cell(
            &mut svg,
            (
                15.0 + (index % 3) as f64 * CELL.0,
                78.0 + (index / 3) as f64 * CELL.1,
            ),
            row,
        );
    }
    if rows.iter().any(|row| row.title() != row.workload.title()) {
        svg.text(
            (15.0 + 2.0 * CELL.0, 44.0),
            "start",
            "† Kafka's JIT compiler was still busy",
        );
    }
    let replicas = rows.first().map_or(1, |row| row.replicas);
    let size = (15.0 + 3.0 * CELL.0, 65.0 + rows.len().div_ceil(3) as f64 * CELL.1);
    svg.finish(
        size,
        &format!("acks=all, replication factor {replicas}: median and range of alternating runs"),
        &System::shown(rows),
    )
}

fn cell(svg: &mut Svg, (x, y): Point, row: &Row) {
    let metric = row.workload.metrics()[0];
    let better = if metric.is_cost() { "lower" } else { "higher" };
    svg.heading((x, y), &row.title());
    svg.text(
        (x, y + 15.0),
        "start",
        &format!("{}, {better} is better", metric.title()),
    );
    let spreads: Vec<_> = System::shown(slice::from_ref(row))
        .into_iter()
        .filter_map(|system| Some((system, row.spread(system, metric)?)))
        .collect();
    let scale = BAR
        / spreads
            .iter()
            .map(|(_, spread)| spread.max)
            .fold(f64::EPSILON, f64::max);
    for (place, (system, spread)) in (0..).zip(spreads) {
        let top = y + 23.0 + 16.0 * f64::from(place);
        svg.bar(
            (x, top),
            (spread.median * scale).max(1.0),
            COLORS[system as usize],
        );
        svg.line(
            [spread.min, spread.max].map(|value| (x + value * scale, top + 6.0)),
            "#222",
        );
        svg.text(
            (x + spread.max * scale + 6.0, top + 10.0),
            "start",
            &number(spread.median),
        );
    }
}

pub(super) struct Bar {
    pub(super) label: String,
    pub(super) color: &'static str,
    pub(super) value: f64,
    /// Shown after the bar.
    pub(super) text: String,
}

/// One metric for any number of systems.
pub(super) fn labelled_bars(title: &str, metric: Metric, bars: &[Bar]) -> String {
    let longest = bars
        .iter()
        .map(|bar| bar.label.chars().count())
        .fold(0, usize::max);
    let left = 25.0 + 6.5 * longest as f64;
    let scale = BAR / bars.iter().map(|bar| bar.value).fold(f64::EPSILON, f64::max);
    let better = if metric.is_cost() { "lower" } else { "higher" };
    let mut svg = Svg::default();
    svg.text(
        (15.0, 38.0),
        "start",
        &format!("{}, {better} is better", metric.title()),
    );
    for (place, bar) in (0..).zip(bars) {
        let (top, width) = (48.0 + 18.0 * f64::from(place), (bar.value * scale).max(1.0));
        svg.text((15.0, top + 10.0), "start", &bar.label);
        svg.bar((left, top), width, bar.color);
        svg.text((left + width + 6.0, top + 10.0), "start", &bar.text);
    }
    svg.finish((left + BAR + 160.0, 60.0 + 18.0 * bars.len() as f64), title, &[])
}

pub(super) fn percentiles(row: &Row) -> Option<String> {
    let nines = |percentile: f64| -(1.0 - percentile / 100.0).log10();
    let ticks =
        [50.0, 90.0, 99.0, 99.9, 99.99].map(|percentile| (nines(percentile), format!("p{percentile}")));
    lines(row, "latency in ms by percentile", &ticks, |run| {
        let curve = run
            .load
            .produce
            .iter()
            .filter(|_| run.sweep.is_empty())
            .flat_map(|produced| &produced.latency.curve);
        curve.map(|(percentile, ms)| (nines(*percentile), *ms)).collect()
    })
}

pub(super) fn latency_by_rate(row: &Row) -> Option<String> {
    let fastest = row
        .runs
        .iter()
        .flat_map(|(_, run)| &run.sweep)
        .map(|step| step.mb_per_s)
        .fold(1.0, f64::max);
    let step = (fastest / 50.0).ceil() * 10.0;
    let ticks: Vec<_> = (0..=5)
        .map(|index| f64::from(index) * step)
        .map(|rate| (rate, rate.to_string()))
        .collect();
    lines(row, "p99 in ms by achieved MB/s", &ticks, |run| {
        run.sweep
            .iter()
            .map(|step| (step.mb_per_s, step.latency.p99_ms))
            .collect()
    })
}

/// One line per run, with milliseconds on a logarithmic axis.
fn lines(
    row: &Row,
    axes: &str,
    ticks: &[(f64, String)],
    points: impl Fn(&Run) -> Vec<Point>,
) -> Option<String> {
    let log = |ms: f64| ms.max(MIN_MS).log10();
    let logs = || {
        row.runs
            .iter()
            .flat_map(|(_, run)| points(run))
            .map(|(_, ms)| log(ms))
    };
    let (low, high) = (
        logs().reduce(f64::min)?.floor(),
        logs().reduce(f64::max)?.floor() + 1.0,
    );
    let right = ticks.last()?.0;
    let x = |value: f64| ORIGIN.0 + (CORNER.0 - ORIGIN.0) * value / right;
    let y = |ms: f64| ORIGIN.1 + (CORNER.1 - ORIGIN.1) * (log(ms) - low) / (high - low);
    let mut svg = Svg::default();
    for ms in (low as i32..=high as i32).map(|exponent| 10f64.powi(exponent)) {
        svg.line([(ORIGIN.0, y(ms)), (CORNER.0, y(ms))], "#e4e4e4");
        svg.text((ORIGIN.0 - 6.0, y(ms) + 4.0), "end", &ms.to_string());
    }
    for (value, label) in ticks {
        svg.line([(x(*value), ORIGIN.1), (x(*value), CORNER.1)], "#e4e4e4");
        svg.text((x(*value), ORIGIN.1 + 16.0), "middle", label);
    }
    for (system, run) in &row.runs {
        svg.line(
            points(run).into_iter().map(|(value, ms)| (x(value), y(ms))),
            COLORS[*system as usize],
        );
    }
    svg.text(
        (x(right / 2.0), ORIGIN.1 + 36.0),
        "middle",
        &format!("{axes}, one line per run"),
    );
    let title = format!("{}, replication factor {}", row.title(), row.replicas);
    Some(svg.finish(
        (CORNER.0 + 35.0, ORIGIN.1 + 55.0),
        &title,
        &System::shown(slice::from_ref(row)),
    ))
}

/// One panel per series of seconds and milliseconds, all on the same logarithmic axis.
pub(super) fn latency_over_time(title: &str, series: &[(&str, Vec<Point>)]) -> String {
    const PANEL: f64 = 150.0;
    const PLOT: f64 = 100.0;
    const TICKS_MS: [f64; 4] = [0.1, 1.0, 10.0, 100.0];
    const MAX_MS: f64 = 300.0;
    let mut svg = Svg::default();
    for ((index, (name, points)), color) in (0..).zip(series).zip([COLORS[0], COLORS[3], COLORS[1]]) {
        let bottom = 55.0 + PLOT + PANEL * f64::from(index);
        let seconds = points.last().map_or(1.0, |point| point.0);
        let height = |ms: f64| (ms.clamp(TICKS_MS[0], MAX_MS) / TICKS_MS[0]).log10();
        let place = |(x, ms): Point| {
            (
                ORIGIN.0 + (CORNER.0 - ORIGIN.0) * x / seconds,
                bottom - PLOT * height(ms) / height(MAX_MS),
            )
        };
        svg.heading((ORIGIN.0, bottom - PLOT - 8.0), name);
        for ms in TICKS_MS {
            svg.line([(0.0, ms), (seconds, ms)].map(place), "#e4e4e4");
            svg.text(
                (ORIGIN.0 - 6.0, place((0.0, ms)).1 + 4.0),
                "end",
                &format!("{ms} ms"),
            );
        }
        for second in [0.0, seconds / 2.0, seconds] {
            svg.text(
                (place((second, 0.0)).0, bottom + 14.0),
                "middle",
                &format!("{second:.0} s"),
            );
        }
        svg.line(points.iter().copied().map(place), color);
    }
    svg.finish((CORNER.0 + 35.0, 35.0 + PANEL * series.len() as f64), title, &[])
}

/// About three significant digits.
pub(super) fn number(value: f64) -> String {
    match value {
        10_000.0.. => format!("{:.1}k", value / 1e3),
        0.0 | 100.0.. => format!("{value:.0}"),
        10.0.. => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}

/// For element content; no text goes into attributes.
pub(super) fn escape(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
}
