//! Property tests of all pictures, with seeded inputs that include unusual names and extreme numbers.
//!
//! With `CONCUR_VIZ_PAGES=DIRECTORY`, the pages are written to that directory for `tests/browser/check_page.py --long-names`.

mod captions;

use crate::text::{self, TextStyle};
use crate::{
    Axis, Candidate, Crossing, Crossovers, FaultTimeline, Line, LoadCurve, Loss, LossMatrix, Message, Outcome, Page, Palette, ParetoFront,
    Picture, ReadLevels, RegionLatencies, RegionReads, Row, Section, SequenceDiagram, Span, TailLatency, Unit, ValidationCurve, html, svg,
};

const UNUSUAL_NAMES: [&str; 16] = [
    "virginia",
    "ap-northeast-1",
    "northamerica-northeast1",
    "a region whose name has sixty letters, which is what fits in",
    "Donaudampfschifffahrtselektrizitätenhauptbetriebswerkbauunte",
    "<b>bold</b><script>alert(1)</script>",
    "\"quoted\" & 'quoted' </svg></style>",
    "🦀🚀👩‍👩‍👧‍👦🇧🇷",
    "תל אביב",
    "الرياض \u{202e}turned",
    "東京リージョン",
    "",
    " ",
    "line\nbreak\u{0}\u{1b}[31m",
    "W",
    "e\u{301}\u{301}\u{301}\u{301}e",
];

const EXTREME_NUMBERS: [f64; 12] = [0.0, -0.0, 1.0, 1e-9, 0.5, 99.95, 1e4, 1e9, 1e300, -5.0, f64::NAN, f64::INFINITY];

/// A seeded generator of test names, numbers and pictures.
struct Generator(u64);

impl Generator {
    fn next_below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        ((self.0 >> 33) as usize) % end.max(1)
    }

    fn name(&mut self) -> String {
        UNUSUAL_NAMES[self.next_below(UNUSUAL_NAMES.len())].into()
    }

    /// Returns an ordinary number, or occasionally an extreme one.
    fn number(&mut self) -> f64 {
        if self.next_below(8) == 0 { EXTREME_NUMBERS[self.next_below(EXTREME_NUMBERS.len())] } else { self.next_below(5000) as f64 / 7.0 }
    }

    fn vec_of<T>(&mut self, len_max: usize, make_item: impl Fn(&mut Self) -> T) -> Vec<T> {
        (0..self.next_below(len_max + 1)).map(|_| make_item(self)).collect()
    }

    fn line(&mut self) -> Line {
        let points = self.vec_of(12, |generator| (generator.number(), generator.number()));
        let band = if self.next_below(2) == 0 { Vec::new() } else { points.iter().map(|_| (self.number(), self.number())).collect() };
        Line { name: self.name(), points, band }
    }

    fn row(&mut self) -> Row {
        Row { name: self.name(), values: self.vec_of(14, Self::number) }
    }

    fn axis(&mut self) -> Axis {
        let units = [Unit::Count, Unit::Milliseconds, Unit::PerSecond, Unit::Share, Unit::Bytes, Unit::Of(self.name())];
        Axis { name: self.name(), unit: units[self.next_below(units.len())].clone() }
    }

    fn optional_number(&mut self) -> Option<f64> {
        (self.next_below(3) > 0).then(|| self.number())
    }

    fn message(&mut self) -> Message {
        let (from, to, sent_ms) = (self.next_below(7), self.next_below(7), self.number());
        Message { kind: self.name(), text: self.name(), from, to, sent_ms, received_ms: sent_ms + self.number() }
    }

    fn pictures(&mut self) -> Vec<Box<dyn Picture>> {
        let candidate = |generator: &mut Self| Candidate {
            name: generator.name(),
            detail: generator.name(),
            now_ms: generator.number(),
            after_ms: generator.number(),
            cost: generator.number(),
        };
        let outcome = |generator: &mut Self| Outcome {
            reads: generator.next_below(2) == 0,
            writes: generator.next_below(2) == 0,
            pause_ms: generator.number(),
        };
        vec![
            Box::new(ParetoFront { failure: self.name(), cost: self.axis(), candidates: self.vec_of(15, candidate) }),
            Box::new(Crossovers {
                axis: self.axis(),
                measure: self.axis(),
                lines: self.vec_of(9, Self::line),
                crossings: self.vec_of(4, |generator| Crossing { at: generator.number(), winner: generator.name() }),
                today: self.optional_number(),
            }),
            Box::new(crate::Inputs { entries: self.vec_of(8, |generator| (generator.name(), generator.name())) }),
            Box::new(crate::RoundTripTable { rows: self.vec_of(15, Self::row), estimated_cells: vec![(0, 1)], sources: self.name() }),
            Box::new(crate::Map {
                strategy: self.name(),
                sites: self.vec_of(6, |generator| crate::Site {
                    name: generator.name(),
                    position: Some((generator.next_below(182) as f64 - 90.0, generator.next_below(365) as f64 - 180.0)),
                    client_share: generator.number(),
                    replica_count: generator.next_below(3),
                    is_leader: generator.next_below(4) == 0,
                    has_observer: generator.next_below(4) == 0,
                    coordinator: Some(generator.next_below(7)),
                    quorum: generator.vec_of(4, |generator| generator.next_below(7)),
                }),
            }),
            Box::new(RegionLatencies { regions: self.vec_of(20, Self::name), rows: self.vec_of(9, Self::row) }),
            Box::new(TailLatency { rows: self.vec_of(6, Self::row), goal_ms: self.optional_number() }),
            Box::new(FaultTimeline {
                lines: self.vec_of(6, Self::line),
                spans: self.vec_of(4, |generator| Span { name: generator.name(), from_s: generator.number(), to_s: generator.number() }),
            }),
            Box::new(LoadCurve { lines: self.vec_of(6, Self::line) }),
            Box::new(SequenceDiagram {
                strategy: self.name(),
                replicas: self.vec_of(9, Self::name),
                client_at: self.next_below(7),
                begins_ms: self.number(),
                answered_ms: self.optional_number(),
                messages: self.vec_of(20, Self::message),
            }),
            Box::new(ValidationCurve {
                knob: self.axis(),
                measure: self.axis(),
                lines: self.vec_of(5, Self::line),
                set: self.optional_number(),
            }),
            Box::new(LossMatrix {
                strategies: self.vec_of(7, Self::name),
                losses: self.vec_of(50, |generator| Loss { name: generator.name(), outcomes: generator.vec_of(8, outcome) }),
            }),
            Box::new(ReadLevels {
                regions: self.vec_of(20, |generator| RegionReads {
                    name: generator.name(),
                    strong_ms: generator.number(),
                    local_ms: generator.number(),
                    stale_ms: generator.number(),
                }),
                caption: self.name(),
            }),
            Box::new(crate::LatencyBars::new(self.name(), self.vec_of(20, Self::name), self.vec_of(3, Self::row))),
        ]
    }

    fn page(&mut self) -> Page {
        let sections = self.pictures().into_iter().map(|picture| Section { picture, note: self.name() }).collect();
        let provenance = self.vec_of(4, |generator| (generator.name(), generator.name()));
        Page {
            title: self.name(),
            verdict: self.name(),
            summary: self.vec_of(3, Self::name),
            run: self.vec_of(3, Self::name),
            sections,
            made: provenance,
        }
    }
}

/// Returns a drawing's texts with their estimated bounding boxes.
fn text_boxes(drawing: &str) -> Vec<(crate::canvas::Rect, String)> {
    use crate::canvas::{Anchor, Rect};
    let attribute =
        |tag: &str, name: &str| -> String { tag.split_once(&format!(" {name}=\"")).unwrap().1.split_once('"').unwrap().0.into() };
    let strip_markup = |text: &str| {
        let mut text = text.to_owned();
        while let (Some(from), Some(to)) = (text.find('<'), text.find('>')) {
            // Tooltips take no space.
            let to = if text[from..].starts_with("<title>") { text.find("</title>").unwrap() + 7 } else { to };
            text.replace_range(from..=to, "");
        }
        text.replace("&lt;", "<").replace("&gt;", ">").replace("&quot;", "\"").replace("&#39;", "'").replace("&amp;", "&")
    };
    let tags = drawing.split("<text ").skip(1).map(|rest| rest.split_once("</text>").unwrap().0);
    tags.map(|tag| {
        let (attributes, content) = tag.split_once('>').unwrap();
        let attributes = format!(" {attributes}");
        let class = attribute(&attributes, "class");
        let style = if class.contains('b') {
            TextStyle::Bold
        } else if class.contains('s') {
            TextStyle::Muted
        } else {
            TextStyle::Plain
        };
        let anchor = if class.contains(" m") {
            Anchor::Middle
        } else if class.contains(" e") {
            Anchor::End
        } else {
            Anchor::Start
        };
        let (name, detail) = content.split_once("<tspan").map_or((content, None), |(name, detail)| (name, Some(format!("<tspan{detail}"))));
        let mut area = Rect::of_text(
            attribute(&attributes, "x").parse().unwrap(),
            attribute(&attributes, "y").parse().unwrap(),
            anchor,
            style,
            &strip_markup(name),
        );
        area.2 += detail.map_or(0.0, |detail| 8.0 + text::width(&strip_markup(&detail), TextStyle::Muted));
        (area, strip_markup(content))
    })
    .collect()
}

#[test]
fn text_never_overlaps_or_overflows() {
    for seed in 0..100 {
        for (index, picture) in Generator(seed).pictures().iter().enumerate() {
            let palette = Palette::new(picture.names());
            for width in [360, 720] {
                let drawing = picture.draw(width, &palette);
                let texts = text_boxes(&drawing);
                let context = || format!("seed {seed}, picture {index}, {width} px");
                for (position, (area, text)) in texts.iter().enumerate() {
                    assert!(area.0 >= -0.5 && area.2 <= f64::from(width) + 0.5, "{}: {text:?} is outside: {area:?}", context());
                    for (other_area, other_text) in &texts[position + 1..] {
                        let inset = crate::canvas::Rect(area.0 + 0.5, area.1 + 0.5, area.2 - 0.5, area.3 - 0.5);
                        assert!(!inset.overlaps(other_area), "{}: {text:?} overlaps {other_text:?}: {area:?} {other_area:?}", context());
                    }
                }
            }
        }
    }
}

#[test]
fn arbitrary_data_renders_a_safe_deterministic_page() {
    let dir = std::env::var_os("CONCUR_VIZ_PAGES").map(std::path::PathBuf::from);
    for seed in 0..20 {
        let page = Generator(seed).page().html();
        assert_eq!(page, Generator(seed).page().html(), "seed {seed}: the output is not deterministic");
        assert!(page.len() < 1_000_000, "seed {seed}: {} bytes", page.len());
        for markup in ["<b>", "<script", "NaN", "inf\"", "\u{0}", "\u{1b}"] {
            assert!(!page.contains(markup), "seed {seed}: {markup:?} is in the page");
        }
        for picture in Generator(seed).pictures() {
            let (svg_file, html_file) = (svg(&*picture), html(&*picture));
            assert!(
                svg_file.matches("<svg ").count() == svg_file.matches("</svg>").count() && html_file.ends_with("</html>\n"),
                "seed {seed}"
            );
            assert!(!picture.question().is_empty() && !picture.answer().is_empty(), "seed {seed}");
        }
        if let Some(dir) = dir.as_ref().filter(|_| seed < 8) {
            std::fs::write(dir.join(format!("odd-{seed}.html")), &page).unwrap();
        }
    }
}

#[test]
fn empty_picture_reports_missing_data() {
    let pictures: [Box<dyn Picture>; 10] = [
        Box::new(ParetoFront::default()),
        Box::new(Crossovers::default()),
        Box::new(RegionLatencies::default()),
        Box::new(TailLatency::default()),
        Box::new(FaultTimeline::default()),
        Box::new(LoadCurve::default()),
        Box::new(SequenceDiagram::default()),
        Box::new(ValidationCurve::default()),
        Box::new(LossMatrix::default()),
        Box::new(ReadLevels::default()),
    ];
    for picture in pictures {
        assert!(picture.answer().starts_with("No "), "{}", picture.answer());
        assert!(picture.fragment(&Palette::default()).contains("There is nothing to draw."), "{}", picture.question());
    }
}

#[test]
fn ticks_are_round_even_if_the_points_are_not() {
    let tick_labels = |xs: [f64; 4]| {
        let curve = ValidationCurve { lines: vec![Line::new("raft", xs.map(|x| (x, 1.0)))], ..ValidationCurve::default() };
        Vec::from_iter(text_boxes(&curve.draw(720, &Palette::default())).into_iter().map(|(_, text)| text))
    };
    let computed = tick_labels([117.0, 233.0, 350.0, 467.0]);
    assert!(computed.contains(&"200".into()) && !computed.contains(&"467".into()), "{computed:?}");
    assert!(tick_labels([16.0, 64.0, 128.0, 256.0]).contains(&"128".into()));
}

#[test]
fn only_the_recommended_line_is_solid() {
    let mut names = ["raft", "epaxos", "multipaxos", "mencius", "zab", "fastpaxos", "", "raft-direct"].map(String::from);
    for _ in 0..names.len() {
        names.rotate_left(1);
        let palette = Palette::new(names.clone());
        let solid = Vec::from_iter(names.iter().filter(|name| palette.class(name).ends_with("d0")));
        assert_eq!(solid, [&names[0]]);
    }
}

#[test]
fn large_data_renders_a_small_page() {
    let line = |index: usize| Line::new(format!("candidate {index}"), (0..20_000).map(|x| (f64::from(x), f64::from(x % 977))));
    let lines: Vec<Line> = (0..8).map(line).collect();
    let rows: Vec<Row> = lines.iter().map(|line| Row::new(line.name.clone(), line.points.iter().map(|point| point.1 + 1.0))).collect();
    let sections = vec![
        FaultTimeline { lines: lines.clone(), ..FaultTimeline::default() }.into(),
        Crossovers { lines: lines.clone(), ..Crossovers::default() }.into(),
        LoadCurve { lines }.into(),
        TailLatency { rows, ..TailLatency::default() }.into(),
    ];
    let page = Page { sections, ..Page::default() }.html();
    assert!(page.len() < 1_000_000, "{} bytes", page.len());
}
