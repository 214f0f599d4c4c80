//! Spelling suggestions for "did you mean" hints.

/// Returns the catalog name closest to a misspelt name of a region, if one is close enough.
pub fn suggest(name: &str) -> Option<&'static str> {
    closest_match(name, crate::all().iter().flat_map(|region| region.aliases.iter().copied().chain([region.id])))
}

/// Returns the candidate closest to `word`, if it is close enough.
pub fn closest_match<'w>(word: &str, candidates: impl IntoIterator<Item = &'w str>) -> Option<&'w str> {
    let word = word.to_lowercase();
    let closest = candidates.into_iter().map(|w| (strsim::levenshtein(&word, &w.to_lowercase()), w)).min()?;
    (closest.0 <= 1 + word.len() / 4).then_some(closest.1)
}
