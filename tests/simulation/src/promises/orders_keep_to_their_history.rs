//! A node obeys only operator's orders that were given in its own history, or in an ancestor of that history before the
//! two separated.

use crate::world::World;

pub const PROMISE: &str = "orders keep to their history";
const PREFIX: &str = "given/";

impl World {
    /// Returns the key for an order that is given on this node now.
    pub(crate) fn order_key(&self, id: u64) -> String {
        format!("{PREFIX}{}/{}", self.timeline(id).family, self.now_us)
    }

    pub(crate) fn check_orders(&self, id: u64) -> Result<(), String> {
        let orders = &self.register(id).copy.by_key;
        for key in orders.keys().filter_map(|key| key.strip_prefix(PREFIX)) {
            let (family, at_us) = key.split_once('/').expect("`order_key` made it");
            if !self.inherits(id, family.parse().expect("a number"), at_us.parse().expect("a number")) {
                return Err(format!("n{id} has the order {key} of another history"));
            }
        }
        Ok(())
    }

    fn inherits(&self, id: u64, given_in: usize, at_us: u64) -> bool {
        let timelines = &self.judge.timelines;
        let parent = |(family, _): &(usize, u64)| {
            let (parent, until_us) = timelines[*family].parent?;
            Some((timelines[parent].family, until_us))
        };
        std::iter::successors(Some((self.timeline(id).family, u64::MAX)), parent)
            .any(|(family, until_us)| family == given_in && at_us <= until_us)
    }
}
