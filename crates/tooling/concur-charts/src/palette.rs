//! The colours of protocols and of kinds of messages, and the dash patterns that tell the lines of a page apart.

use std::sync::LazyLock;

/// Assigns each name on a page a colour and a dash pattern.
///
/// The colour stands for the protocol, and is the same on every page. A name may be a protocol's name or its title, as in `raft-direct`
/// and "Raft with direct votes", and may go on after that, as in "Raft (today)". Any other name, such as that of a region or of your own
/// protocol, has a colour that no built-in protocol has, unless another name on the page has taken it.
///
/// The dash pattern tells systems apart, even those of one protocol. The first name, which is the recommended one, has the solid line.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Palette {
    /// In the order of the dash patterns.
    colour_by_name: Vec<(String, Colour)>,
}

/// An index into [`COLOURS`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Colour {
    Blue,
    Orange,
    Green,
    Purple,
    Ochre,
    Teal,
    Red,
    Grey,
    Navy,
    Indigo,
    Pink,
    Violet,
    Olive,
}

/// Each colour in the light and in the dark theme. All are legible as text. Similar hues differ in lightness, for colour-blind readers.
pub(crate) const COLOURS: [(Colour, &str, &str); 13] = [
    (Colour::Blue, "#0a62a9", "#6db5f5"),
    (Colour::Orange, "#c25100", "#ff9f62"),
    (Colour::Green, "#0b7455", "#42cba0"),
    (Colour::Purple, "#98317f", "#ec94d2"),
    (Colour::Ochre, "#7a5c00", "#e3c04f"),
    (Colour::Teal, "#00808f", "#7fe8f0"),
    (Colour::Red, "#8f1626", "#f26d6d"),
    (Colour::Grey, "#4d5663", "#b9c1cc"),
    (Colour::Navy, "#26307e", "#d3dcff"),
    (Colour::Indigo, "#6b1fb0", "#c56cf0"),
    (Colour::Pink, "#d01f7c", "#f0559f"),
    (Colour::Violet, "#6a4df0", "#9a86ff"),
    (Colour::Olive, "#3d4a00", "#d5f08a"),
];

pub(crate) const DASHES: [&str; 12] =
    ["", "8 3", "2 3", "10 3 2 3", "5 2", "14 4", "4 2 1 2", "1 2", "4 6", "10 2 2 2 2 2", "14 3 6 3", "2 2 2 8"];

/// The name, the title and the colour of each built-in protocol.
static PROTOCOLS: LazyLock<Vec<(&str, &str, Colour)>> = LazyLock::new(|| {
    let parse = |line: &'static str| {
        let (colour_name, rest) = line.split_once(' ')?;
        let (name, title) = rest.trim_start().split_once(' ')?;
        let (colour, ..) = COLOURS.iter().find(|(colour, ..)| format!("{colour:?}") == colour_name)?;
        Some((name, title.trim(), *colour))
    };
    include_str!("../data/protocol_colours.txt").lines().filter(|line| !line.starts_with('#')).filter_map(parse).collect()
});

/// The colours that no built-in protocol has.
const SPARE_COLOURS: [Colour; 3] = [Colour::Pink, Colour::Violet, Colour::Olive];

/// The kinds of messages by their purpose, so that the corresponding messages of different protocols look alike.
const MESSAGE_KINDS: [(Colour, &str); 12] = [
    // Replication, its votes, and its outcome.
    (Colour::Blue, "Append Accept Proposal"),
    (Colour::Orange, "AppendResponse Accepted AcceptOk Ack Shortcut"),
    (Colour::Green, "Commit Decided Decisions"),
    // The round before that: the way to the leader, or a fast round.
    (Colour::Navy, "Forward PreAccept Propose"),
    // Elections and recoveries, and their responses.
    (Colour::Purple, "RequestVote Prepare PrepareSlot NewEpoch NewLeader Recover Lead"),
    (Colour::Teal, "VoteResponse Promise PromiseSlot AckEpoch RecoverOk LeadResponse"),
    // The inquiries before an election or during a recovery.
    (Colour::Indigo, "PreVote PrePrepare Notification Validate"),
    // The responses to those inquiries and to a fast round.
    (Colour::Ochre, "PreVoteResponse PrePrepareResponse FollowerInfo ValidateOk PreAcceptOk ProposeOk"),
    // Strong reads, and their responses.
    (Colour::Violet, "ReadIndexRequest ReadRequest"),
    (Colour::Pink, "ReadIndexResponse ReadResponse"),
    // Rejections.
    (Colour::Red, "Nack AppendRejected ForwardRejected ReadIndexRejected StaleTerm StaleBallot StaleEpoch"),
    // Background traffic.
    (Colour::Grey, "Heartbeat HeartbeatResponse Progress Coalesced CatchUp Pledge"),
];

/// Returns the CSS colours of a kind of message, such as "Append", in the light and in the dark theme.
pub fn message_colours(kind: &str) -> (&'static str, &'static str) {
    let (_, light, dark) = COLOURS[Colour::of_message(kind) as usize];
    (light, dark)
}

impl Palette {
    /// Creates a palette for these names. Duplicates share one style.
    pub fn new(names: impl IntoIterator<Item = String>) -> Self {
        let mut palette = Self::default();
        for name in names {
            if palette.position(&name).is_none() {
                palette.colour_by_name.push((without_rank(&name).into(), Colour::of_protocol(&name)));
            }
        }

        // Unrelated names, such as two regions, must not share a spare colour.
        let entries = &mut palette.colour_by_name;
        for index in 0..entries.len() {
            let (name, colour) = &entries[index];
            if builtin_colour(name).is_some() {
                continue;
            }
            let earlier = &entries[..index];
            let is_free = |colour: &Colour| entries.iter().all(|(_, used)| used != colour);
            if let Some((_, shared)) = earlier.iter().find(|(other, _)| without_remark(other) == without_remark(name)) {
                entries[index].1 = *shared;
            } else if earlier.iter().any(|(_, used)| used == colour) {
                entries[index].1 = COLOURS.iter().map(|(colour, ..)| *colour).find(is_free).unwrap_or(*colour);
            }
        }
        palette
    }

    /// Returns this palette with the colours of the given protocols, for names that may not reveal them. Each pair is a name and the name
    /// of its protocol, such as `("near", "raft")`.
    #[must_use]
    pub fn with_protocols(&self, protocols: &[(String, &str)]) -> Self {
        let mut palette = self.clone();
        for (name, protocol) in protocols {
            if let Some(position) = palette.position(name) {
                palette.colour_by_name[position].1 = Colour::of_protocol(protocol);
            }
        }
        palette
    }

    /// Returns the CSS classes for a name, which set `color` and `stroke-dasharray`.
    pub fn class(&self, name: &str) -> String {
        let dashes = self.position(name).unwrap_or(self.colour_by_name.len()) % DASHES.len();
        format!("{} d{dashes}", self.colour(name).class())
    }

    pub(crate) fn colour(&self, name: &str) -> Colour {
        self.position(name).map_or_else(|| Colour::of_protocol(name), |position| self.colour_by_name[position].1)
    }

    fn position(&self, name: &str) -> Option<usize> {
        self.colour_by_name.iter().position(|(known_name, _)| known_name == without_rank(name))
    }
}

impl Colour {
    pub(crate) fn of_message(kind: &str) -> Self {
        let listed = MESSAGE_KINDS.iter().find(|(_, kinds)| kinds.split(' ').any(|listed| listed == kind));
        listed.map_or_else(|| spare_colour(kind), |(colour, _)| *colour)
    }

    fn of_protocol(name: &str) -> Self {
        builtin_colour(name).unwrap_or_else(|| spare_colour(name))
    }

    pub(crate) fn class(self) -> String {
        format!("p{}", self as usize)
    }
}

fn builtin_colour(name: &str) -> Option<Colour> {
    let begins_with = |prefix: &str| name.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with([' ', ',']));
    PROTOCOLS.iter().find(|(protocol, title, _)| begins_with(protocol) || begins_with(title)).map(|(.., colour)| *colour)
}

/// Chooses by a hash of the first word, which a protocol's name and its title usually share.
fn spare_colour(name: &str) -> Colour {
    let word = name.split(|character: char| !character.is_alphanumeric()).next().unwrap_or_default();
    let hash = word.bytes().fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte.to_ascii_lowercase())).wrapping_mul(0x0100_0193));
    SPARE_COLOURS[hash as usize % SPARE_COLOURS.len()]
}

/// A rank after a name, as in `raft #3`, does not change its style.
fn without_rank(name: &str) -> &str {
    name.rsplit_once(" #").filter(|(_, rank)| rank.parse::<usize>().is_ok()).map_or(name, |(name, _)| name)
}

fn without_remark(name: &str) -> &str {
    name.split_once(" (").map_or(name, |(name, _)| name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn palette_of(names: &[&str]) -> Palette {
        Palette::new(names.iter().map(|name| (*name).to_owned()))
    }

    fn linear_rgb(hex: &str) -> [f64; 3] {
        [1, 3, 5].map(|at| {
            let value = f64::from(u8::from_str_radix(&hex[at..at + 2], 16).unwrap()) / 255.0;
            if value <= 0.04045 { value / 12.92 } else { ((value + 0.055) / 1.055).powf(2.4) }
        })
    }

    fn multiply(matrix: [[f64; 3]; 3], vector: [f64; 3]) -> [f64; 3] {
        matrix.map(|row| row.iter().zip(vector).map(|(a, b)| a * b).sum())
    }

    #[test]
    fn colour_of_a_protocol_does_not_depend_on_its_page() {
        let mut names = Vec::from_iter(PROTOCOLS.iter().flat_map(|(name, title, _)| [*name, *title]));
        names.extend(["Raft (today)", "raft-direct in ohio", "Viewstamped Replication", "Viewstamped Replication (simplest)"]);
        for _ in 0..names.len() {
            names.rotate_left(1);
            let palette = palette_of(&names);
            for name in &names {
                assert_eq!(palette.colour(name), palette_of(&[name]).colour(name), "{name} in {names:?}");
            }
            assert_eq!(palette.colour("Raft (today)"), Colour::Blue);
            assert_eq!(palette.colour("raft-direct in ohio"), Colour::Orange);
            assert_eq!(palette.colour("Viewstamped Replication"), Colour::of_protocol("viewstamped"));
        }
    }

    #[test]
    fn systems_of_one_protocol_differ_in_their_dashes() {
        let names = Vec::from_iter((1..=DASHES.len()).map(|number| format!("raft {number}")));
        let palette = Palette::new(names.clone());
        assert!(names.iter().all(|name| palette.colour(name) == Colour::Blue));
        assert_eq!(BTreeSet::from_iter(names.iter().map(|name| palette.class(name))).len(), names.len());
    }

    #[test]
    fn other_names_differ_in_colour_unless_they_have_one_protocol() {
        let names = ["us-east", "us-west", "us-north", "eu", "raft", "rafting", "tokyo"];
        let palette = palette_of(&names);
        assert_eq!(BTreeSet::from_iter(names.map(|name| palette.colour(name).class())).len(), names.len());

        let palette = palette.with_protocols(&[("eu".into(), "raft"), ("tokyo".into(), "viewstamped")]);
        assert_eq!(palette.colour("eu"), Colour::Blue);
        assert_eq!(palette.colour("tokyo"), Colour::of_protocol("viewstamped"));
    }

    #[test]
    fn colours_are_legible_as_text_in_both_themes() {
        let luminance = |hex: &str| linear_rgb(hex).iter().zip([0.2126, 0.7152, 0.0722]).map(|(a, b)| a * b).sum::<f64>() + 0.05;
        for (index, (colour, light, dark)) in COLOURS.into_iter().enumerate() {
            assert_eq!(colour as usize, index);
            assert!(luminance("#ffffff") / luminance(light) >= 4.5, "{light}");
            assert!(luminance(dark) / luminance("#12161b") >= 4.5, "{dark}");
        }
    }

    /// Distances are in Oklab, where 0.02 is just noticeable. The matrices for colour blindness are from Machado et al. (2009).
    #[test]
    fn colour_blind_readers_can_tell_every_protocol_from_raft() {
        let protanopia = [[0.152, 1.053, -0.205], [0.115, 0.786, 0.099], [-0.004, -0.048, 1.052]];
        let deuteranopia = [[0.367, 0.861, -0.228], [0.280, 0.673, 0.047], [-0.012, 0.043, 0.969]];
        let to_cones = [[0.4122, 0.5363, 0.0514], [0.2119, 0.6807, 0.1074], [0.0883, 0.2817, 0.6300]];
        let to_oklab = [[0.2105, 0.7936, -0.0041], [1.9780, -2.4286, 0.4506], [0.0259, 0.7828, -0.8087]];
        let (_, raft_light, raft_dark) = COLOURS[Colour::of_protocol("raft") as usize];
        for vision in [protanopia, deuteranopia] {
            let seen = |hex: &str| {
                let rgb = multiply(vision, linear_rgb(hex)).map(|value| value.clamp(0.0, 1.0));
                multiply(to_oklab, multiply(to_cones, rgb).map(f64::cbrt))
            };
            for (_, light, dark) in COLOURS.into_iter().filter(|(_, light, _)| *light != raft_light) {
                for (own, raft) in [(light, raft_light), (dark, raft_dark)] {
                    let distance = seen(own).iter().zip(seen(raft)).map(|(a, b)| (a - b).powi(2)).sum::<f64>().sqrt();
                    assert!(distance > 0.04, "{own}: {distance}");
                }
            }
        }
    }
}
