//! Tests how the password of a private registry reaches the nodes.

use super::sim::{Sim, TOML, World};
use crate::api::registry::SetLogin;
use crate::context::Requester;
use crate::machines::registries::set_login;
use crate::store::rows::SEALED_LOGINS;
use crate::store::{self, Read};
use muster_protocol::keys::SecretKey;
use muster_protocol::registry::{Login, LoginId, SealedLogin};

const PASSWORD: &str = "ghp-a-token-of-the-registry";

fn seal(world: &World, id: u8, from: &SecretKey, to: &[&Sim]) -> Vec<SealedLogin> {
    let login = Login {
        id: LoginId([id; 16]),
        host: "ghcr.io".into(),
        username: "bot".into(),
        password: PASSWORD.into(),
    };
    let rng = &mut rand_core::UnwrapErr(getrandom::SysRng);
    to.iter().map(|node| login.seal(world.trust.cluster, from, &node.key.public(), rng).unwrap()).collect()
}

impl World {
    fn apply_registry(&mut self, section: &str) {
        self.apply(&format!("{TOML}{section}"), false).unwrap();
    }

    /// Does the same as `muster registry login`.
    fn log_in(&mut self, id: u8, nodes: &[&Sim]) -> anyhow::Result<()> {
        let operator = self.operator.clone();
        let ask = SetLogin {
            host: "ghcr.io".into(),
            username: "bot".into(),
            id: LoginId([id; 16]),
            logins: seal(self, id, &operator, nodes),
        };
        let from = Requester { key: operator.public(), address: [10, 77, 0, 1].into() };
        let now = self.pass(100);
        Ok(set_login(&self.core.cx, now, &from, &ask)?)
    }

    /// The login ID in the node's manifest, and the ID of the login that the node gets if it has none.
    fn told_of_login(&mut self, node: &Sim, name: &str) -> (Option<LoginId>, Option<LoginId>) {
        let mut request = node.request(name, self.now.mono_ms);
        request.lacks_logins = true;
        let reply = self.sync(node, &request);
        let manifest = self.verified(&reply.manifest.unwrap());
        let named = manifest.registries.first().and_then(|registry| registry.login);
        (named, reply.logins.first().map(|login| login.id))
    }
}

/// The encrypted logins that the provisioner keeps.
fn kept(world: &World) -> Vec<Option<LoginId>> {
    let logins = world.view().all(SEALED_LOGINS, "").unwrap();
    logins.into_iter().map(|(_, login)| Some(login.id)).collect()
}

#[test]
fn a_password_reaches_every_node_and_the_provisioner_never_sees_it() {
    let mut world = World::ready();
    let server = world.installed(1);
    assert!(world.log_in(1, &[&server]).unwrap_err().to_string().contains("no registry `ghcr.io`"));
    world.apply_registry("[registries.\"ghcr.io\"]\nusername = \"bot\"\n");
    assert_eq!(world.status().cluster.registries[0].login_unix_ms, None);
    assert_eq!(world.told_of_login(&server, "s1"), (None, None));
    world.log_in(1, &[&server]).unwrap();
    let first = Some(LoginId([1; 16]));
    assert_eq!(world.told_of_login(&server, "s1"), (first, first));
    assert!(world.status().cluster.registries[0].login_unix_ms.is_some());

    // A node that is admitted later gets it from a server, and not from another worker.
    let (worker, other) = (world.installed(4), world.installed(2));
    assert_eq!(world.told_of_login(&worker, "w"), (first, None));
    let mut request = worker.request("w", 50);
    request.logins = seal(&world, 1, &worker.key, &[&other]);
    world.sync(&worker, &request);
    assert_eq!(world.told_of_login(&other, "s2"), (first, None));
    let mut request = server.request("s1", 51);
    request.logins = seal(&world, 1, &server.key, &[&worker]);
    request.logins.extend(seal(&world, 9, &server.key, &[&other]));
    world.sync(&server, &request);
    assert_eq!(world.told_of_login(&worker, "w"), (first, first));
    assert_eq!(world.told_of_login(&other, "s2"), (first, None), "nobody has entered the other one");

    world.log_in(2, &[&server, &worker]).unwrap();
    let second = Some(LoginId([2; 16]));
    assert_eq!(world.told_of_login(&worker, "w"), (second, second));
    let stored = store::dump(&world.view()).unwrap();
    assert!(!stored.windows(PASSWORD.len()).any(|part| part == PASSWORD.as_bytes()));
    assert_eq!(kept(&world), [second, second], "the old ones are gone");

    world.apply_registry("[registries.\"ghcr.io\"]\nusername = \"somebody-else\"\n");
    assert_eq!(world.told_of_login(&worker, "w"), (None, None));
    assert_eq!(kept(&world), []);
}
