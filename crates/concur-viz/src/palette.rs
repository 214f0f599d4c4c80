//! The assignment of a colour and a dash pattern to each name.

/// Assigns each name on a page one colour and one dash pattern, so that it looks the same in all pictures. A protocol has the same colour on
/// every page, unless two candidates of one protocol share the page. A rank after a name, as in `raft #3`, does not change its style.
/// The first name, which is the recommended one, has the solid line.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Palette {
    style_by_name: Vec<(String, usize)>,
}

/// The light-theme colour, dark-theme colour and dash pattern of each style. Each colour is legible as text on its background.
pub(crate) const STYLES: [(&str, &str, &str); 8] = [
    ("#0a62a9", "#6db5f5", ""),
    ("#b34a00", "#ff9f62", "8 3"),
    ("#0b7455", "#42cba0", "2 3"),
    ("#98317f", "#ec94d2", "10 3 2 3"),
    ("#7a5c00", "#e3c04f", "5 2"),
    ("#00707f", "#4fcbdc", "14 4"),
    ("#a8323a", "#f58f8f", "4 2 1 2"),
    ("#4d5663", "#b9c1cc", "1 2"),
];

/// The index of the style without dashes.
const SOLID: usize = 0;

/// The hash's initial value, chosen so that the most commonly compared protocols look most distinct.
const HASH_SEED: u32 = 191_652;

/// Returns a name's preferred style, a hash of its first word, which is the same on every page.
fn preferred_style(name: &str) -> Option<usize> {
    let word = name.split(|character: char| !character.is_alphanumeric()).next().filter(|word| !word.is_empty())?;
    let hash = word.bytes().fold(HASH_SEED, |hash, byte| (hash ^ u32::from(byte.to_ascii_lowercase())).wrapping_mul(0x0100_0193));
    Some((hash >> 16) as usize % STYLES.len())
}

fn without_rank(name: &str) -> &str {
    name.rsplit_once(" #").filter(|(_, rank)| rank.parse::<usize>().is_ok()).map_or(name, |(name, _)| name)
}

impl Palette {
    /// Creates a palette for these names. Duplicates share one style.
    pub fn new(names: impl IntoIterator<Item = String>) -> Self {
        let mut palette = Self::default();
        let mut unassigned_names = Vec::new();
        for name in names {
            let name = without_rank(&name).to_owned();
            if palette.style_index_of(&name).is_some() || unassigned_names.contains(&name) {
                continue;
            }
            match preferred_style(&name).or(palette.style_by_name.is_empty().then_some(SOLID)) {
                Some(style_index) if palette.style_by_name.iter().all(|(_, used_index)| *used_index != style_index) => {
                    palette.style_by_name.push((name, style_index))
                }
                _ => unassigned_names.push(name),
            }
        }
        for name in unassigned_names {
            let free_index =
                (0..).find(|style_index| palette.style_by_name.iter().all(|(_, used_index)| used_index != style_index)).unwrap_or(0);
            palette.style_by_name.push((name, free_index));
        }
        palette
    }

    /// Returns the CSS classes for a name, which set `color` and `stroke-dasharray`.
    pub fn class(&self, name: &str) -> String {
        let style_index = self.style_index_of(without_rank(name)).unwrap_or(STYLES.len() - 1);
        // Once all colours are used, they repeat with different dash patterns.
        let own_dashes = (style_index + style_index / STYLES.len()) % STYLES.len();
        let first_dashes = self.style_by_name.first().map_or(SOLID, |(_, first_index)| *first_index);
        let dashes = match own_dashes {
            SOLID => first_dashes,
            _ if own_dashes == first_dashes => SOLID,
            _ => own_dashes,
        };
        format!("p{} d{dashes}", style_index % STYLES.len())
    }

    fn style_index_of(&self, name: &str) -> Option<usize> {
        self.style_by_name.iter().find(|(known_name, _)| known_name == name).map(|(_, style_index)| *style_index)
    }
}
