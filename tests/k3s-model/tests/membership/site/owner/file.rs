//! `cluster.toml` as text. A key is a path such as `k3s/extra/kubelet-arg` or `machine/2/name`.

use super::requests::NEEDS_PATCH;
use crate::site::machine::{DATA_DISK, mac};
use crate::site::node::FATAL;
use crate::site::workloads::upload_files;
use crate::site::{Shape, Site};
use muster::api::apply::{Apply, Overwrite};
use muster::api::artifacts::ArtifactKind;
use muster::api::routes;
use muster_protocol::ids::{NodeName, Role};
use std::fmt;
use toml_edit::{DocumentMut, Item, Value};

pub(super) const ARGUMENTS: &str = "k3s/extra/kubelet-arg";
pub(super) const MODULES: &str = "node/modules";

pub(crate) struct File(DocumentMut);

impl fmt::Display for File {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl File {
    pub(crate) fn first(shape: Shape) -> Self {
        let topology = if shape.servers == 1 { "single" } else { "ha" };
        let mut file = Self::parse(&format!(
            "[cluster]\nname = 'lab'\ntopology = '{topology}'\n[provisioner]\ninterface = 'lo'\n[network]\ngateway = '10.77.0.2'\n\
             [k3s]\nversion = 'v1.36.0+k3s1'\n"
        ));
        for place in 0..shape.places() {
            file.add_entry(place, if place < shape.servers { "server" } else { "worker" });
            let (key, value) =
                if place < shape.servers + shape.workers { ("install", "auto") } else { ("os", "keep") };
            file.set(&format!("machine/{place}/{key}"), value);
        }
        file.set_toml(
            "machine/0/data_disks",
            &format!("[{{ serial = '{DATA_DISK}', mount = '/var/mnt/data' }}]"),
        );
        file
    }

    pub(super) fn parse(text: &str) -> Self {
        Self(text.parse().unwrap())
    }

    pub(super) fn add_entry(&mut self, at: usize, role: &str) {
        *self = Self::parse(&format!(
            "{self}\n[[machine]]\nname = '{}{at}'\nclass = 'generic'\nrole = '{role}'\nmac = ['{}']\naddress = '10.77.0.{}/24'\n",
            &role[..1],
            mac(at),
            10 + at
        ));
    }

    pub(super) fn delete_entry(&mut self, place: usize) {
        self.0["machine"].as_array_of_tables_mut().unwrap().remove(place);
    }

    fn item(&mut self, key: &str) -> &mut Item {
        key.split('/').fold(self.0.as_item_mut(), |item, part| match part.parse::<usize>() {
            Ok(index) => &mut item[index],
            Err(_) => &mut item[part],
        })
    }

    pub(super) fn set(&mut self, key: &str, text: &str) {
        *self.item(key) = toml_edit::value(text);
    }

    pub(super) fn set_identity(
        &mut self,
        place: usize,
        name: &NodeName,
        role: Role,
        address: Option<impl ToString>,
    ) {
        self.set(&format!("machine/{place}/name"), name.as_str());
        self.set(&format!("machine/{place}/role"), role.word());
        if let Some(address) = address {
            self.set(&format!("machine/{place}/address"), &address.to_string());
        }
    }

    pub(crate) fn set_toml(&mut self, key: &str, toml: &str) {
        *self.item(key) = Item::Value(toml.parse().unwrap());
    }

    pub(super) fn remove(&mut self, key: &str) {
        *self.item(key) = Item::None;
    }

    pub(super) fn push(&mut self, key: &str, text: &str) {
        self.item(key).or_insert(Item::Value("[]".parse().unwrap())).as_array_mut().unwrap().push(text);
    }

    pub(super) fn list(&mut self, key: &str) -> Vec<String> {
        self.item(key).as_array().into_iter().flatten().filter_map(Value::as_str).map(Into::into).collect()
    }

    pub(crate) fn add_argument(&mut self, argument: &str) {
        self.push(ARGUMENTS, argument);
    }

    /// Of k3s.
    pub(super) fn patch(&self) -> u8 {
        self.0["k3s"]["version"].as_str().unwrap().split(['.', '+']).nth(2).unwrap().parse().unwrap()
    }

    pub(crate) fn set_patch(&mut self, patch: u8) {
        self.set("k3s/version", &format!("v1.36.{patch}+k3s1"));
    }

    pub(crate) fn raise_k3s(&mut self) {
        self.set_patch(self.patch() + 1);
    }

    pub(super) fn delete_fatal_values(&mut self) {
        // The owner may have gone back to a version that does not know an option.
        let patch = Some(self.patch());
        let needs = |it: &Value| it.as_str()?.strip_prefix(NEEDS_PATCH)?.split('=').next()?.parse().ok();
        if self.to_string().contains(NEEDS_PATCH) {
            self.item(ARGUMENTS).as_array_mut().unwrap().retain(|it| needs(it) <= patch);
        }
        delete_fatal_values(self.0.as_item_mut());
    }
}

fn delete_fatal_values(item: &mut Item) {
    if let Some(list) = item.as_array_mut() {
        list.retain(|value| !value.to_string().contains(FATAL));
    }
    for (key, inner) in item.as_table_like_mut().into_iter().flat_map(|table| table.iter_mut()) {
        delete_fatal_values(inner);
        if key.contains(FATAL)
            || inner.as_str().is_some_and(|it| it.contains(FATAL))
            || inner.as_array().is_some_and(|it| it.is_empty())
        {
            *inner = Item::None;
        }
    }
}

impl Site {
    /// The owner pulls the applied file before each edit.
    pub(crate) fn pull(&self) -> File {
        File::parse(&self.service.config().text)
    }

    /// A file that needs a reinstall is applied with that.
    pub(crate) fn apply(&mut self, edit: impl FnOnce(&mut File)) -> Result<(), String> {
        self.apply_as(Overwrite::IfChanged, edit)
    }

    pub(crate) fn apply_as(
        &mut self,
        overwrite: Overwrite,
        edit: impl FnOnce(&mut File),
    ) -> Result<(), String> {
        let mut file = self.pull();
        edit(&mut file);
        self.service.register(ArtifactKind::K3s, &format!("v1.36.{}+k3s1", file.patch()), file.patch());
        let text = file.to_string();
        let manifests = if text.contains("manifests") {
            upload_files(self.owner.manifests_version)
        } else {
            Default::default()
        };
        match self.ask(routes::APPLY, &Apply { text: text.clone(), manifests, overwrite, ..Apply::default() })
        {
            Err(refusal) if refusal.contains("applies this file") => {
                let place = self.find_place(refusal.split('`').nth(1).unwrap()).unwrap();
                self.reinstall(place, None, Some(text))
            }
            answer => answer.map(|_| self.owner.ssh_keys.clone_from(&self.service.config().authorized_keys)),
        }
    }

    pub(crate) fn find_place(&self, name: &str) -> Option<usize> {
        self.service.config().machines.iter().position(|entry| entry.name.as_str() == name)
    }
}
