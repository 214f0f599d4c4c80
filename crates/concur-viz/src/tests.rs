//! What holds for every picture, whatever the data: seeded runs over odd names and odd numbers.
//!
//! With CONCUR_VIZ_PAGES=DIRECTORY the pages are written there, for `tests/browser/check_page.py --long-names` to open.

use crate::text::{self, Face};
use crate::{
    Axis, Candidate, Crossing, Crossovers, Fault, Front, Knee, Lanes, Levels, Line, Loss, Losses, Message, Outcome, Page, Palette, Picture,
    RegionReads, Row, Section, Span, Tail, Unit, ValidationCurve, WhoPays, html, svg,
};

const NAMES: [&str; 16] = [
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

const NUMBERS: [f64; 12] = [0.0, -0.0, 1.0, 1e-9, 0.5, 99.95, 1e4, 1e9, 1e300, -5.0, f64::NAN, f64::INFINITY];

/// Chooses names and numbers; the same ones for the same seed.
struct Odd(u64);

impl Odd {
    fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        ((self.0 >> 33) as usize) % end.max(1)
    }

    fn name(&mut self) -> String {
        NAMES[self.below(NAMES.len())].into()
    }

    /// Mostly sensible.
    fn number(&mut self) -> f64 {
        if self.below(8) == 0 { NUMBERS[self.below(NUMBERS.len())] } else { self.below(5000) as f64 / 7.0 }
    }

    fn many<T>(&mut self, most: usize, one: impl Fn(&mut Self) -> T) -> Vec<T> {
        (0..self.below(most + 1)).map(|_| one(self)).collect()
    }

    fn line(&mut self) -> Line {
        let points = self.many(12, |odd| (odd.number(), odd.number()));
        let band = if self.below(2) == 0 { Vec::new() } else { points.iter().map(|_| (self.number(), self.number())).collect() };
        Line { name: self.name(), points, band }
    }

    fn row(&mut self) -> Row {
        Row { name: self.name(), values: self.many(14, Self::number) }
    }

    fn axis(&mut self) -> Axis {
        let units = [Unit::Count, Unit::Milliseconds, Unit::PerSecond, Unit::Share, Unit::Bytes, Unit::Of(self.name())];
        Axis { name: self.name(), unit: units[self.below(units.len())].clone() }
    }

    fn given(&mut self) -> Option<f64> {
        (self.below(3) > 0).then(|| self.number())
    }

    fn message(&mut self) -> Message {
        let (from, to, sent_ms) = (self.below(7), self.below(7), self.number());
        Message { kind: self.name(), text: self.name(), from, to, sent_ms, received_ms: sent_ms + self.number() }
    }

    fn pictures(&mut self) -> Vec<Box<dyn Picture>> {
        let candidate = |odd: &mut Self| Candidate {
            name: odd.name(),
            detail: odd.name(),
            now_ms: odd.number(),
            after_ms: odd.number(),
            cost: odd.number(),
        };
        let outcome = |odd: &mut Self| Outcome { reads: odd.below(2) == 0, writes: odd.below(2) == 0, pause_ms: odd.number() };
        vec![
            Box::new(Front { fear: self.name(), cost: self.axis(), candidates: self.many(15, candidate) }),
            Box::new(Crossovers {
                axis: self.axis(),
                measure: self.axis(),
                lines: self.many(9, Self::line),
                flips: self.many(4, |odd| Crossing { at: odd.number(), winner: odd.name() }),
                today: self.given(),
            }),
            Box::new(crate::ConfirmedCrossovers(Crossovers {
                axis: self.axis(),
                measure: self.axis(),
                lines: self.many(9, Self::line),
                flips: self.many(4, |odd| Crossing { at: odd.number(), winner: odd.name() }),
                today: self.given(),
            })),
            Box::new(crate::Inputs { entries: self.many(8, |odd| (odd.name(), odd.name())) }),
            Box::new(crate::RoundTripTable { rows: self.many(15, Self::row), estimated: vec![(0, 1)], sources: self.name() }),
            Box::new(crate::Map {
                strategy: self.name(),
                sites: self.many(6, |odd| crate::Site {
                    name: odd.name(),
                    position: Some((odd.below(182) as f64 - 90.0, odd.below(365) as f64 - 180.0)),
                    clients: odd.number(),
                    replicas: odd.below(3),
                    leads: odd.below(4) == 0,
                    coordinator: Some(odd.below(7)),
                    quorum: odd.many(4, |odd| odd.below(7)),
                }),
            }),
            Box::new(WhoPays { regions: self.many(20, Self::name), rows: self.many(9, Self::row) }),
            Box::new(Tail { rows: self.many(6, Self::row), goal_ms: self.given() }),
            Box::new(Fault {
                lines: self.many(6, Self::line),
                spans: self.many(4, |odd| Span { name: odd.name(), from_s: odd.number(), to_s: odd.number() }),
            }),
            Box::new(Knee { lines: self.many(6, Self::line) }),
            Box::new(Lanes {
                strategy: self.name(),
                replicas: self.many(9, Self::name),
                client_at: self.below(7),
                begins_ms: self.number(),
                answered_ms: self.given(),
                messages: self.many(20, Self::message),
            }),
            Box::new(ValidationCurve { knob: self.axis(), measure: self.axis(), lines: self.many(5, Self::line), set: self.given() }),
            Box::new(Losses {
                strategies: self.many(7, Self::name),
                losses: self.many(50, |odd| Loss { name: odd.name(), outcomes: odd.many(8, outcome) }),
            }),
            Box::new(Levels {
                regions: self.many(20, |odd| RegionReads {
                    name: odd.name(),
                    strong_ms: odd.number(),
                    local_ms: odd.number(),
                    stale_ms: odd.number(),
                }),
                caption: self.name(),
            }),
        ]
    }

    fn page(&mut self) -> Page {
        let sections = self.pictures().into_iter().map(|picture| Section { picture, note: self.name() }).collect();
        let made = self.many(4, |odd| (odd.name(), odd.name()));
        Page { title: self.name(), verdict: self.name(), summary: self.many(3, Self::name), run: self.many(3, Self::name), sections, made }
    }
}

/// The texts of a drawing with their places, as they are measured here.
fn texts(drawing: &str) -> Vec<(crate::draw::Area, String)> {
    use crate::draw::{Anchor, Area};
    let attribute =
        |tag: &str, name: &str| -> String { tag.split_once(&format!(" {name}=\"")).unwrap().1.split_once('"').unwrap().0.into() };
    let plain = |text: &str| {
        let mut text = text.to_owned();
        while let (Some(from), Some(to)) = (text.find('<'), text.find('>')) {
            // What shows under the mouse takes no room.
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
        let face = if class.contains('b') {
            Face::Bold
        } else if class.contains('s') {
            Face::Soft
        } else {
            Face::Plain
        };
        let anchor = if class.contains(" m") {
            Anchor::Middle
        } else if class.contains(" e") {
            Anchor::End
        } else {
            Anchor::Start
        };
        let (name, about) = content.split_once("<tspan").map_or((content, None), |(name, about)| (name, Some(format!("<tspan{about}"))));
        let mut area = Area::of(
            attribute(&attributes, "x").parse().unwrap(),
            attribute(&attributes, "y").parse().unwrap(),
            anchor,
            face,
            &plain(name),
        );
        area.2 += about.map_or(0.0, |about| 8.0 + text::width(&plain(&about), Face::Soft));
        (area, plain(content))
    })
    .collect()
}

#[test]
fn no_text_covers_another_or_leaves_the_drawing() {
    for seed in 0..100 {
        for (index, picture) in Odd(seed).pictures().iter().enumerate() {
            let palette = Palette::new(picture.names());
            for width in [360, 720] {
                let drawing = picture.draw(width, &palette);
                let texts = texts(&drawing);
                let at = || format!("seed {seed}, picture {index}, {width} px");
                for (place, (area, text)) in texts.iter().enumerate() {
                    assert!(area.0 >= -0.5 && area.2 <= f64::from(width) + 0.5, "{}: {text:?} is outside: {area:?}", at());
                    for (other, second) in &texts[place + 1..] {
                        let close = crate::draw::Area(area.0 + 0.5, area.1 + 0.5, area.2 - 0.5, area.3 - 0.5);
                        assert!(!close.meets(other), "{}: {text:?} covers {second:?}: {area:?} {other:?}", at());
                    }
                }
            }
        }
    }
}

#[test]
fn any_data_gives_a_page() {
    let dir = std::env::var_os("CONCUR_VIZ_PAGES").map(std::path::PathBuf::from);
    for seed in 0..20 {
        let page = Odd(seed).page().html();
        assert_eq!(page, Odd(seed).page().html(), "seed {seed}: another run gives other bytes");
        assert!(page.len() < 1_000_000, "seed {seed}: {} bytes", page.len());
        for markup in ["<b>", "<script", "NaN", "inf\"", "\u{0}", "\u{1b}"] {
            assert!(!page.contains(markup), "seed {seed}: {markup:?} is in the page");
        }
        for picture in Odd(seed).pictures() {
            let (own, alone) = (svg(&*picture), html(&*picture));
            assert!(own.matches("<svg ").count() == own.matches("</svg>").count() && alone.ends_with("</html>\n"), "seed {seed}");
            assert!(!picture.question().is_empty() && !picture.answer().is_empty(), "seed {seed}");
        }
        if let Some(dir) = dir.as_ref().filter(|_| seed < 8) {
            std::fs::write(dir.join(format!("odd-{seed}.html")), &page).unwrap();
        }
    }
}

#[test]
fn no_data_says_what_is_missing() {
    let pictures: [Box<dyn Picture>; 10] = [
        Box::new(Front::default()),
        Box::new(Crossovers::default()),
        Box::new(WhoPays::default()),
        Box::new(Tail::default()),
        Box::new(Fault::default()),
        Box::new(Knee::default()),
        Box::new(Lanes::default()),
        Box::new(ValidationCurve::default()),
        Box::new(Losses::default()),
        Box::new(Levels::default()),
    ];
    for picture in pictures {
        assert!(picture.answer().starts_with("No "), "{}", picture.answer());
        assert!(picture.fragment(&Palette::default()).contains("There is nothing to draw."), "{}", picture.question());
    }
}

#[test]
fn much_data_gives_a_small_page() {
    let line = |name: usize| Line::new(format!("candidate {name}"), (0..20_000).map(|at| (f64::from(at), f64::from(at % 977))));
    let lines: Vec<Line> = (0..8).map(line).collect();
    let rows: Vec<Row> = lines.iter().map(|line| Row::new(line.name.clone(), line.points.iter().map(|point| point.1 + 1.0))).collect();
    let sections = vec![
        Fault { lines: lines.clone(), ..Fault::default() }.into(),
        Crossovers { lines: lines.clone(), ..Crossovers::default() }.into(),
        Knee { lines }.into(),
        Tail { rows, ..Tail::default() }.into(),
    ];
    let page = Page { sections, ..Page::default() }.html();
    assert!(page.len() < 1_000_000, "{} bytes", page.len());
}
