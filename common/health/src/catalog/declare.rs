//! Defines the macro `catalog!`, which turns the rows in `rows.rs` into enums and lookup tables.

/// Generates `Kind` and `Finding` from rows of this form:
///
/// ```text
/// Variant = "id", Topic, Level {
///     text: "What it means.",
///     advice: "What to do.",
///     marks: [Mark, ...],            // optional
///     hides: [Variant, ...],         // optional: the problems of the same node that follow from this one
///     findings: {                    // optional
///         Variant = BIT: Grade, PATIENCE, [Rule, ...], "a clause about the node";
///     }
/// }
/// ```
///
/// `BIT` is the finding's position in `Findings`. `PATIENCE` is an `Option<u64>`: how many milliseconds the finding
/// must last on the active node before the PBX leaves, or `None` if it never moves the PBX.
///
/// `kind.rs` explains `Topic`, `Level` and `Mark`, and `finding.rs` explains `Grade` and `Rule`.
macro_rules! catalog {
    ($(
        $kind:ident = $id:literal, $topic:ident, $level:ident {
            text: $text:literal,
            advice: $advice:literal,
            $(marks: [$($mark:ident),*],)?
            $(hides: [$($hidden:ident),* $(,)?],)?
            $(findings: {
                $($finding:ident = $bit:literal: $grade:ident, $patience_ms:expr, [$($rule:ident),*], $clause:literal;)*
            })?
        }
    )*) => {
        /// A kind of problem. Monitors and alert rules match on its id, so an id is never renamed or reused.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Kind {
            $(#[doc = concat!("`", $id, "`")] $kind,)*
        }

        impl Kind {
            pub const ALL: &[Self] = &[$(Self::$kind),*];

            pub(crate) fn row(self) -> &'static KindRow {
                match self {
                    $(Self::$kind => &KindRow {
                        id: $id,
                        topic: Topic::$topic,
                        level: Level::$level,
                        text: $text,
                        advice: $advice,
                        marks: &[$($(Mark::$mark),*)?],
                        hides: &[$($(Self::$hidden),*)?],
                    },)*
                }
            }
        }

        /// One fault or drawback of a node. Its number is its bit on the wire, so a new finding takes the next free
        /// number.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
        #[serde(rename_all = "kebab-case")]
        pub enum Finding {
            $($($(#[doc = $clause] $finding = $bit,)*)?)*
        }

        impl Finding {
            /// All findings, in the order of their bits.
            pub const ALL: &[Self] = &by_bit([$($($(Self::$finding,)*)?)*]);

            pub(crate) const fn row(self) -> &'static FindingRow {
                match self {
                    $($($(Self::$finding => &FindingRow {
                        kind: Kind::$kind,
                        grade: Grade::$grade,
                        patience_ms: $patience_ms,
                        rules: &[$(Rule::$rule),*],
                        clause: $clause,
                    },)*)?)*
                }
            }
        }
    };
}

pub(crate) use catalog;

/// Sorts the findings by their bits at compile time. The build fails if the bits have a gap or do not fit into
/// `Findings`.
pub(crate) const fn by_bit<const N: usize>(findings: [crate::catalog::Finding; N]) -> [crate::catalog::Finding; N] {
    assert!(N <= u64::BITS as usize, "no bit is left for another row");
    let mut sorted = findings;
    let mut next = 0;
    while next < N {
        assert!((findings[next] as usize) < N, "each row must take the next free bit");
        sorted[findings[next] as usize] = findings[next];
        next += 1;
    }
    sorted
}
