//! Spelling suggestions for "did you mean" hints.

/// Returns the candidate closest to `word`, if it is close enough.
pub(crate) fn nearest<'w>(word: &str, words: impl IntoIterator<Item = &'w str>) -> Option<&'w str> {
    let word = word.to_lowercase();
    let best = words.into_iter().map(|w| (edit_distance(&word, &w.to_lowercase()), w)).min()?;
    (best.0 <= 1 + word.len() / 4).then_some(best.1)
}

/// Returns the number of character insertions, deletions and substitutions between two strings (Levenshtein 1966).
fn edit_distance(a: &str, b: &str) -> usize {
    let b: Vec<char> = b.chars().collect();
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, x) in a.chars().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, y) in b.iter().enumerate() {
            let change = diagonal + usize::from(x != *y);
            diagonal = row[j + 1];
            row[j + 1] = change.min(row[j] + 1).min(diagonal + 1);
        }
    }
    row[b.len()]
}
