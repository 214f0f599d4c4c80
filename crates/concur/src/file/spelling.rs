//! Spelling suggestions for "did you mean" hints.

/// Returns the candidate closest to `word`, if it is close enough.
pub(crate) fn closest_match<'w>(word: &str, candidates: impl IntoIterator<Item = &'w str>) -> Option<&'w str> {
    let word = word.to_lowercase();
    let closest = candidates.into_iter().map(|w| (strsim::levenshtein(&word, &w.to_lowercase()), w)).min()?;
    (closest.0 <= 1 + word.len() / 4).then_some(closest.1)
}
