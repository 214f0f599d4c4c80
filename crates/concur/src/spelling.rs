//! Spelling suggestions for "did you mean" hints.

/// Returns the candidate closest to `word`, if it is close enough.
pub(crate) fn nearest<'w>(word: &str, words: impl IntoIterator<Item = &'w str>) -> Option<&'w str> {
    let word = word.to_lowercase();
    let best = words.into_iter().map(|w| (strsim::levenshtein(&word, &w.to_lowercase()), w)).min()?;
    (best.0 <= 1 + word.len() / 4).then_some(best.1)
}
