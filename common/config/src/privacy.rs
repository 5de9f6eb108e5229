//! The mode of a file that can hold a password, such as the configuration.

/// Returns the mode that such a file must get. One that every user can access is restricted to its owner. Access that
/// the operator has given to a group alone is kept.
pub fn safe_mode(mode: u32) -> u32 {
    if mode & 0o007 == 0 { mode } else { mode & !0o077 }
}
