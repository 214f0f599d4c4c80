//! Hidden aliases that keep released names working. New code uses the names that they refer to.

#[doc(hidden)]
pub use crate::{
    Crossovers as Flip, FaultTimeline as Fault, LoadCurve as Knee, LossMatrix as Losses, Palette as Pens, ParetoFront as Front,
    ReadLevels as Levels, RegionLatencies as WhoPays, SequenceDiagram as Lanes, TailLatency as Tail, ValidationCurve as Knob,
};
