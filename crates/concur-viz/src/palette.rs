//! One colour and one dash for each name.

/// Gives each name of a page one colour and one dash, so that it looks the same in all pictures. A protocol has the same ones on every page, unless two
/// candidates of one protocol share the page.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Palette {
    names: Vec<(String, usize)>,
}

/// Colours for light and dark paper, and dashes. Each colour reads as text on its paper.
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

/// Where the hash of a name begins. With this number, the protocols that are compared most often look least alike.
const SEED: u32 = 191_652;

/// The pen of a name, by its first word: the same on every page.
fn own(name: &str) -> Option<usize> {
    let word = name.split(|letter: char| !letter.is_alphanumeric()).next().filter(|word| !word.is_empty())?;
    let hash = word.bytes().fold(SEED, |hash, byte| (hash ^ u32::from(byte.to_ascii_lowercase())).wrapping_mul(0x0100_0193));
    Some((hash >> 16) as usize % STYLES.len())
}

impl Palette {
    /// A palette for these names; one that comes twice has one.
    pub fn new(names: impl IntoIterator<Item = String>) -> Self {
        let mut palette = Self::default();
        let mut open = Vec::new();
        for name in names {
            if palette.find(&name).is_some() || open.contains(&name) {
                continue;
            }
            match own(&name) {
                Some(pen) if palette.names.iter().all(|(_, taken)| *taken != pen) => palette.names.push((name, pen)),
                _ => open.push(name),
            }
        }
        for name in open {
            let free = (0..).find(|pen| palette.names.iter().all(|(_, taken)| taken != pen)).unwrap_or(0);
            palette.names.push((name, free));
        }
        palette
    }

    /// The classes of what is drawn for this name. `color` and `stroke-dasharray` follow from them.
    pub fn class(&self, name: &str) -> String {
        let pen = self.find(name).unwrap_or(STYLES.len() - 1);
        // After all colours have been used, they come again with other dashes.
        format!("p{} d{}", pen % STYLES.len(), (pen + pen / STYLES.len()) % STYLES.len())
    }

    fn find(&self, name: &str) -> Option<usize> {
        self.names.iter().find(|(known, _)| known == name).map(|(_, pen)| *pen)
    }
}
