//! Adds and removes operators, and checks what the nodes let them do.

use crate::site::Site;
use crate::site::node::Node;
use crate::site::service::OPERATOR;
use muster::api::operators::{AddOperator, RemoveOperator};
use muster::api::routes;
use muster_protocol::keys::PublicKey;
use muster_protocol::roster::Access;

#[derive(Clone, Default)]
pub(super) struct Colleagues {
    readers: Vec<PublicKey>,
    added: Vec<PublicKey>,
    /// A restore of the provisioner may bring them back, and says so.
    pub(super) removed: Vec<PublicKey>,
}

impl Site {
    pub(super) fn add_colleague(&mut self, is_reader: bool) -> Result<(), String> {
        let (name, key) = (format!("o{}", self.owner.next_number()), self.new_key().public());
        let access = if is_reader { Access::Reader } else { Access::Administrator };
        self.ask(routes::ADD_OPERATOR, &AddOperator { name, key, access })?;
        self.owner.colleagues.added.push(key);
        self.owner.colleagues.readers.extend(is_reader.then_some(key));
        Ok(())
    }

    /// Without a colleague, the owner tries to remove the last administrator.
    pub(super) fn remove_colleague(&mut self) -> Result<(), String> {
        let listed = self.ask(routes::OPERATORS, &())?.operators;
        let is_listed = |key: &&PublicKey| listed.iter().any(|it| it.key == key.fingerprint());
        let key = *self.owner.colleagues.added.iter().find(is_listed).unwrap_or(&OPERATOR.key);
        self.ask(routes::REMOVE_OPERATOR, &RemoveOperator { key: key.fingerprint() })?;
        if key == OPERATOR.key {
            self.violate("the last administrator is removed".into());
        }
        self.owner.colleagues.removed.push(key);
        self.check_access();
        Ok(())
    }

    pub(super) fn admits_removed_operator(&self, node: &Node) -> bool {
        let mut listed = node.roster.iter().flat_map(|roster| roster.operators.iter().chain(&roster.readers));
        listed.any(|it| self.owner.colleagues.removed.contains(&it.key))
    }

    pub(crate) fn check_access(&mut self) {
        let mut administrators = self.nodes.iter().flat_map(|node| &node.roster).flat_map(|it| &it.operators);
        if administrators.any(|it| self.owner.colleagues.readers.contains(&it.key)) {
            return self.violate("a node takes a reader for an administrator".into());
        }
        for place in 0..self.places() {
            let Some(node) = self.node(place).filter(|node| self.admits_removed_operator(node)) else {
                continue;
            };
            let name = self.name(place);
            // A removed install gets no roster. The command says so in general.
            if self.service.row(&name).key() == Some(node.key.fingerprint())
                && self.service.row(&name).installed
                && self.ask(routes::OPERATORS, &()).is_ok_and(|list| !list.unaware_nodes.contains(&name))
            {
                self.violate(format!("a node that admits a removed operator is not named: {name}"));
            }
        }
    }
}
