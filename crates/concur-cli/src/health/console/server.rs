//! The console's routes. Its three static files contain nothing about the cluster; every view needs the token.

use super::html::Selection;
use super::insight::{Insight, View};
use super::overview::Overview;
use super::sources::Sources;
use super::{advice, residency, views};
use crate::loopback::{CSS, Content, HTML, JAVASCRIPT, JSON, Rejection, Site};
use http::StatusCode;
use serde_json::{Value, json};
use std::time::SystemTime;

pub(super) const PAGE: &str = include_str!("page.html");

pub(super) struct ConsoleSite {
    pub(super) sources: Sources,
    pub(super) insight: Insight,
}

pub(super) fn stylesheet() -> String {
    concur_charts::console::drawing_css() + include_str!("page.css")
}

impl Site for ConsoleSite {
    fn command(&self) -> &'static str {
        "concur console"
    }

    fn file(&self, path: &str) -> Option<Content> {
        match path {
            "/" => Some((HTML, PAGE.into())),
            "/page.js" => Some((JAVASCRIPT, include_str!("page.js").into())),
            "/page.css" => Some((CSS, stylesheet())),
            _ => None,
        }
    }

    fn answer(&self, path: &str, query: &str) -> Result<Content, Rejection> {
        let selection = Selection::parse(query);
        match path.strip_prefix("/views/").and_then(|name| self.render(name, &selection)) {
            Some(view) => Ok((JSON, view.to_string())),
            None => Err((StatusCode::NOT_FOUND, "there is no such view".into())),
        }
    }
}

impl ConsoleSite {
    fn render(&self, name: &str, selection: &Selection) -> Option<Value> {
        let (measurements, listing) = (self.sources.measurements.read(), self.sources.listing.read());
        if self.sources.is_refused.get() {
            return Some(json!({ "html": "", "age_ms": null, "is_stale": true, "error": measurements.error }));
        }

        let (mut age, mut is_stale) = (measurements.age, measurements.is_stale());
        let mut error = measurements.error;
        let html = if name == "residency" {
            residency::render(&self.sources.audit.read(), selection)
        } else if name == "advice" {
            advice::render(&self.sources.advice.read(), measurements.value.as_deref(), selection)
        } else if name == "history" {
            self.sources.history.borrow().render(SystemTime::now())
        } else if name == "usage" || name == "requests" {
            let view = if name == "usage" { View::Usage { depth: selection.depth } } else { View::Requests };
            measurements.value.map(|measured| self.insight.render(view, &measured, selection)).unwrap_or_default()
        } else {
            let view = views::find(name)?;
            is_stale |= listing.is_stale();
            age = age.zip(listing.age).map(|(survey_age, listing_age)| survey_age.max(listing_age));
            match measurements.value.zip(listing.value) {
                Some((measured, listed)) => {
                    // The notice of a lost cluster covers its directory.
                    let listing_error = listing.error.as_deref().filter(|_| error.is_none());
                    view(&Overview::new(&measured, &listed, listing_error), selection)
                }
                None => {
                    error = error.or(listing.error);
                    String::new()
                }
            }
        };
        let age_ms = age.map(|age| age.as_millis() as u64);
        Some(json!({ "html": html, "age_ms": age_ms, "is_stale": is_stale, "error": error }))
    }
}
