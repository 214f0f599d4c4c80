//! The small checksummed files of a data directory.

#[cfg(test)]
#[cfg(feature = "serve")]
mod tests;
