//! The style sheets: one for drawings, which standalone files also embed, and one for pages.
//!
//! Drawings use literal colours and `currentColor` but no CSS variables, because viewers other than browsers must render them too.

use crate::palette::{COLOURS, Colour, DASHES};

/// The colours of a light or dark theme.
struct Theme {
    background: &'static str,
    foreground: &'static str,
    muted: &'static str,
    border: &'static str,
    /// The background of the recommended row and of commands.
    tint: &'static str,
    /// Table cell shades, from best to worst.
    heatmap: [&'static str; 6],
}

const LIGHT: Theme = Theme {
    background: "#ffffff",
    foreground: "#1c222a",
    muted: "#59636f",
    border: "#e1e5ea",
    tint: "#f3f6f9",
    heatmap: ["#cdeadc", "#f0f2f5", "#fdebd7", "#fad3af", "#f3b282", "#e9925d"],
};

const DARK: Theme = Theme {
    background: "#12161b",
    foreground: "#e3e7ec",
    muted: "#9fa9b5",
    border: "#2d343d",
    tint: "#1b2128",
    heatmap: ["#17503c", "#20262e", "#42311e", "#5c3c1c", "#7a4619", "#98501d"],
};

const FONT: &str = "system-ui,-apple-system,\"Segoe UI\",Roboto,\"Helvetica Neue\",\"Noto Sans\",sans-serif";

const DRAWING_CSS: &str = "
text{font-size:13px;stroke-width:3px;stroke-linejoin:round;paint-order:stroke}
text.b{font-weight:600}text.s{font-size:12px}text.m{text-anchor:middle}text.e{text-anchor:end}
text.q{font-size:19px;font-weight:600}text.a{font-size:14px}
.line{fill:none;stroke:currentColor;stroke-width:2.2;stroke-linejoin:round}
.line.lost,.way.lost{stroke-dasharray:2 5}.bar{stroke:currentColor;stroke-width:4;opacity:.35}
.band{fill:currentColor;opacity:.13}.band.faint{opacity:.05}.edge{fill:none;stroke:currentColor;opacity:.45}
.dot{fill:currentColor;stroke-width:1.2}.ring{stroke:currentColor;stroke-width:2.4}
.found{stroke-dasharray:2 3}.shade{opacity:.16}.empty{fill:none;stroke-dasharray:4 4}.cell,.chosen{rx:4px}
text.b tspan.s{font-size:12px;font-weight:400}.beaten text.b{font-weight:400}.lane{opacity:.45}.reach{stroke:transparent;stroke-width:14}.way{stroke:currentColor;stroke-width:1}.head{fill:currentColor}.other .way,.other .head{opacity:.55}
.outside{color:#d9363e}.quorum{stroke:currentColor;stroke-width:2}.route{stroke:currentColor;stroke-width:1.6;stroke-dasharray:2 4}.clients{fill:currentColor;opacity:.35}
.line.swatch{stroke-width:12}.tint1{opacity:.55}.tint2{opacity:.25}
.awaited .way{stroke-width:2.6}.message:hover .way{stroke-width:4;opacity:1}
";

const PAGE_CSS: &str = "
*{box-sizing:border-box}html{-webkit-text-size-adjust:100%;text-size-adjust:100%;print-color-adjust:exact;-webkit-print-color-adjust:exact}
body{margin:0;font-size:16px;line-height:1.5;overflow-wrap:anywhere}
main{max-width:752px;margin:0 auto;padding:40px 16px 56px}
.title{margin:0 0 6px;font-size:14px}h1{margin:0 0 12px;font-size:27px;line-height:1.25;letter-spacing:-.01em;text-wrap:balance}
p{margin:0 0 8px;text-wrap:pretty}h2,h3{margin:0 0 4px;font-size:19px;line-height:1.3}section{margin-top:52px}figure{margin:16px 0 0}
pre{margin:16px 0 18px;padding:12px 14px;border-radius:6px;font:13.5px/1.6 ui-monospace,SFMono-Regular,Menlo,Consolas,monospace;white-space:pre-wrap}
.note{margin-top:10px;font-size:14px}figure svg{display:block;width:100%;height:auto;overflow:visible}
h1 code,p code{font:.9em ui-monospace,SFMono-Regular,Menlo,Consolas,monospace}.narrow{display:none}.name{white-space:nowrap}.grid+.grid{margin-top:14px}
table.grid{width:100%;table-layout:fixed;border-collapse:separate;border-spacing:3px;font-size:14px;line-height:1.25;font-variant-numeric:tabular-nums}
.grid caption{caption-side:bottom;padding:8px 0 0;font-size:13px;line-height:1.45;text-align:left;text-wrap:pretty}
.grid th,.grid td{padding:7px 4px;text-align:center;font-weight:400;border-radius:4px}.grid thead th,.grid thead td{font-size:13px;vertical-align:bottom}
.grid tbody th,.grid thead td:first-child{text-align:left;padding-left:0}.grid thead td:first-child{width:calc(var(--wide)*1.08 + 40px)}.grid tbody th{font-weight:600}.grid td.h0,.grid td.best{font-weight:600}
.grid th bdi{display:-webkit-box;-webkit-box-orient:vertical;-webkit-line-clamp:4;overflow:hidden}
figure svg.key{display:block;width:24px;height:6px;margin:0 auto 4px}.grid tbody th:has(.key){position:relative;padding-left:32px}.grid tbody svg.key{position:absolute;left:0;top:50%;margin-top:-3px}.dense{font-size:12.5px}
footer{margin-top:56px;padding-top:16px;font-size:14px}dl{display:grid;grid-template-columns:max-content 1fr;gap:4px 16px;margin:0}dt{max-width:40vw}dd{margin:0}
.overview{margin-top:18px;display:grid;grid-template-columns:max-content 1fr;gap:8px 16px}.overview>*{margin:0;font-size:15px;line-height:1.4}main:has(.overview) h1{font-size:22px}
figcaption{margin-top:8px;font-size:12.5px}
.text-table{overflow-x:auto;margin-bottom:10px}.text-table table{width:100%;border-collapse:collapse;font-size:14px;line-height:1.35;overflow-wrap:normal}.text-table~figcaption{font-size:14px}
.text-table th,.text-table td{padding:7px 12px 7px 0;border-bottom:1px solid #8885;text-align:left;vertical-align:top}.text-table td:first-child{font-weight:600}.text-table td:not(:nth-child(-n+4),:last-child),.text-table td:first-child{white-space:nowrap}
@media screen and (max-width:619px){.text-table thead{display:none}.text-table tr{display:block;padding:8px 0;border-bottom:1px solid #8885}.text-table td{display:block;position:relative;padding:2px 0 2px 150px;border:0}.text-table td:first-child{white-space:normal;overflow-wrap:anywhere}.text-table td::before{content:attr(data-label);position:absolute;left:0;font-weight:400;opacity:.7}}
main:has(nav){padding-top:0}nav{position:sticky;top:0;z-index:1;display:flex;flex-wrap:wrap;gap:0 18px;margin-bottom:16px;padding:6px 0;font-size:14px}nav a{padding:3px 0;color:inherit}
.chapter{margin:48px 0 0;font-size:24px;scroll-margin-top:76px}.chapter~section{margin-top:32px}.chapter+section{margin-top:12px}h3{font-size:17px}
details{margin-top:16px}details[open]{margin-bottom:28px}summary{font-size:17px;font-weight:600;cursor:pointer}
.facts{margin-top:14px;gap:6px 16px;font-size:14px}
@media screen and (max-width:619px){.facts,.overview{display:block}.overview p{margin-bottom:8px}.facts dt{max-width:none;margin-top:8px}.wide{display:none}.narrow{display:block;max-width:460px}main{padding-top:24px}h1{font-size:22px}section{margin-top:40px}
.grid{font-size:13px}.grid thead td:first-child{width:var(--narrow)}.grid tbody th:has(.key){padding-left:0}.grid tbody svg.key{position:static;margin:0 0 3px}.grid thead th,.grid thead td{font-size:var(--head)}.grid th,.grid td{padding:6px 1px}table.grid{border-spacing:2px}}
@media print{nav{display:none}::details-content{content-visibility:visible}main{max-width:none;padding:0}section{margin-top:28px;break-inside:avoid}h1{font-size:22px}}
";

/// Returns the style sheet for drawings.
pub(crate) fn drawing_css() -> String {
    let dashes = DASHES.iter().enumerate().filter(|(_, pattern)| !pattern.is_empty());
    let dashes: String = dashes.map(|(index, pattern)| format!(".line.d{index}{{stroke-dasharray:{pattern}}}")).collect();
    let dark_css = theme_css(&DARK, |colours| colours.2);
    format!(
        "text{{font-family:{FONT}}}{DRAWING_CSS}{dashes}.line.thin{{stroke-width:1.5}}\n{}\n@media screen and (prefers-color-scheme:dark){{\n{dark_css}}}\n",
        theme_css(&LIGHT, |colours| colours.1)
    )
}

/// Returns the style sheet for a page, including that of its drawings.
pub(crate) fn page_css() -> String {
    let colours = |theme: &Theme| {
        let Theme { background, foreground, muted, border, tint, .. } = theme;
        format!(
            "body{{color:{foreground};background:{background}}}.title,.note,figcaption,.grid caption,.grid thead,footer,dt{{color:{muted}}}pre{{background:{tint}}}footer{{border-top:1px solid {border}}}nav{{background:{background};border-bottom:1px solid {border}}}"
        )
    };
    let dark_css = colours(&DARK);
    format!(
        ":root{{color-scheme:light dark}}body{{font-family:{FONT}}}{PAGE_CSS}{}\n@media screen and (prefers-color-scheme:dark){{{dark_css}}}\n@media print{{:root{{color-scheme:light}}}}\n{}",
        colours(&LIGHT),
        drawing_css()
    )
}

fn theme_css(theme: &Theme, shade: fn(&(Colour, &'static str, &'static str)) -> &'static str) -> String {
    let palette: String = COLOURS.iter().map(|colours| format!(".{}{{color:{}}}", colours.0.class(), shade(colours))).collect();
    let heatmap_css: String =
        theme.heatmap.iter().enumerate().map(|(index, colour)| format!(".h{index}{{background:{colour};fill:{colour}}}")).collect();
    let Theme { background, foreground, muted, border, tint, .. } = theme;
    format!(
        "text{{fill:{foreground};stroke:{background}}}text.s,tspan.s,.beaten text.b{{fill:{muted}}}.paper,.ring{{fill:{background}}}.dot{{stroke:{background}}}.ink{{color:{muted}}}\
         .grid{{stroke:{border}}}.axis,.tick,.lane,.empty,.given{{stroke:{muted}}}.found{{stroke:{foreground}}}.shade{{fill:{muted}}}\
         .chosen{{fill:{tint}}}.land{{fill:{border}}}.sum{{background:none;fill:none}}.cell~text,.first text{{stroke:none}}{palette}{heatmap_css}"
    )
}
