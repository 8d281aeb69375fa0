//! Sizes with a unit, for the node's settings and a backend's options.

/// The units and their bytes, from the largest. `MB` is missing on purpose: it is ambiguous.
pub const UNITS: &[(&str, u64)] = &[("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("B", 1)];

/// Parses a whole number that is followed by one of `units`, such as `16 MiB`, and returns their product.
pub fn parse_with_unit(text: &str, units: &[(&str, u64)]) -> Option<u64> {
    let text = text.trim();
    let (number, unit) = text.split_at(text.find(|char: char| char.is_ascii_alphabetic())?);
    let (_, factor) = units.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit))?;
    number.trim().parse::<u64>().ok()?.checked_mul(*factor)
}
