//! Uses the public Rust items of the releases. There is nothing to run: this program stops compiling when an item is
//! removed or changed.

mod d0b5a97;
#[rustfmt::skip]
#[path = "5a04c3b.rs"]
mod release_5a04c3b;
#[rustfmt::skip]
#[path = "d0b53d7.rs"]
mod release_d0b53d7;
#[rustfmt::skip]
#[path = "8ca0bc7.rs"]
mod release_8ca0bc7;
