//! Talks to etcd's JSON gateway on https://127.0.0.1:2382, with k3s's client certificate for it.

use crate::base::http::{Ask, Client, HttpError, base64, unbase64};
use crate::base::paths::Paths;
use crate::etcd::listed::Listed;
use hyper::Method;
use serde_json::{Value, json};
use std::time::Duration;

pub const USUAL: Duration = Duration::from_secs(8);

#[derive(Debug, thiserror::Error)]
pub enum EtcdError {
    /// etcd refused, with this message.
    #[error("{message}")]
    Refused { message: String },
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error("unexpected answer of etcd's gateway: {0}")]
    Odd(String),
}

/// The answer of maintenance/status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub member: u64,
    pub leader: Option<u64>,
    pub learner: bool,
}

/// A stored value, with the revision that a conditional write needs.
#[derive(Clone, Debug)]
pub struct Entry {
    pub value: Vec<u8>,
    pub revision: u64,
}

pub struct Gateway {
    client: Client,
}

impl Gateway {
    pub fn open(paths: &Paths) -> anyhow::Result<Self> {
        let dir = paths.etcd_tls();
        Ok(Self {
            client: Client::of_files("127.0.0.1", 2382, &dir.join("server-ca.crt"), &dir.join("client"))?,
        })
    }

    pub async fn post(&self, path: &str, body: &Value, limit: Duration) -> Result<Value, EtcdError> {
        let ask = Ask {
            method: Method::POST,
            path,
            headers: &[("content-type", "application/json")],
            body: body.to_string().into(),
        };
        let reply = self.client.send(&ask, limit).await?;
        if reply.status == 200 {
            return serde_json::from_slice(&reply.body).map_err(|e| EtcdError::Odd(e.to_string()));
        }
        let json = reply.json();
        match json["message"].as_str() {
            Some(message) => Err(EtcdError::Refused { message: message.to_owned() }),
            None => Err(EtcdError::Odd(format!("HTTP {}: {}", reply.status, reply.text()))),
        }
    }

    pub async fn status(&self) -> Result<Status, EtcdError> {
        let v = self.post("/v3/maintenance/status", &json!({}), USUAL).await?;
        Ok(Status {
            member: number(&v["header"]["member_id"]).unwrap_or(0),
            leader: number(&v["leader"]).filter(|l| *l != 0),
            learner: v["isLearner"].as_bool().unwrap_or(false),
        })
    }

    /// The member list. The request is linearizable, so an answer means that there is a quorum.
    pub async fn members(&self, limit: Duration) -> Result<Vec<Listed>, EtcdError> {
        let v = self.post("/v3/cluster/member/list", &json!({"linearizable": true}), limit).await?;
        let members = v["members"].as_array().ok_or_else(|| EtcdError::Odd(v.to_string()))?;
        Ok(members.iter().filter_map(Listed::from_gateway).collect())
    }

    pub async fn add_learner(&self, peer_url: &str, limit: Duration) -> Result<(), EtcdError> {
        let body = json!({"peerURLs": [peer_url], "isLearner": true});
        self.post("/v3/cluster/member/add", &body, limit).await.map(drop)
    }

    pub async fn promote(&self, id: u64) -> Result<(), EtcdError> {
        self.post("/v3/cluster/member/promote", &json!({"ID": id.to_string()}), USUAL).await.map(drop)
    }

    pub async fn remove(&self, id: u64) -> Result<(), EtcdError> {
        self.post("/v3/cluster/member/remove", &json!({"ID": id.to_string()}), USUAL).await.map(drop)
    }

    pub async fn transfer_leadership(&self, to: u64) -> Result<(), EtcdError> {
        let body = json!({"targetID": to.to_string()});
        self.post("/v3/maintenance/transfer-leadership", &body, USUAL).await.map(drop)
    }

    pub async fn get(&self, key: &str, limit: Duration) -> Result<Option<Entry>, EtcdError> {
        let v = self.post("/v3/kv/range", &json!({"key": base64(key.as_bytes())}), limit).await?;
        Ok(entries(&v).into_iter().next())
    }

    pub async fn list(&self, prefix: &str, limit: Duration) -> Result<Vec<Entry>, EtcdError> {
        let body = json!({"key": base64(prefix.as_bytes()), "range_end": base64(&past(prefix))});
        Ok(entries(&self.post("/v3/kv/range", &body, limit).await?))
    }

    /// Writes the value only if the key still has this revision (0: it does not exist). Returns whether it did.
    pub async fn put_if(&self, key: &str, value: &str, revision: u64) -> Result<bool, EtcdError> {
        let key = base64(key.as_bytes());
        let body = json!({
            "compare": [{"key": key, "target": "MOD", "result": "EQUAL", "mod_revision": revision.to_string()}],
            "success": [{"request_put": {"key": key, "value": base64(value.as_bytes())}}],
        });
        let v = self.post("/v3/kv/txn", &body, USUAL).await?;
        Ok(v["succeeded"].as_bool().unwrap_or(false))
    }

    pub async fn put(&self, key: &str, value: &str) -> Result<(), EtcdError> {
        let body = json!({"key": base64(key.as_bytes()), "value": base64(value.as_bytes())});
        self.post("/v3/kv/put", &body, USUAL).await.map(drop)
    }

    pub async fn delete(&self, key: &str) -> Result<(), EtcdError> {
        self.post("/v3/kv/deleterange", &json!({"key": base64(key.as_bytes())}), USUAL).await.map(drop)
    }

    /// The whole datastore. etcd sends it as a stream of JSON objects with base64.
    pub async fn snapshot(&self) -> Result<Vec<u8>, EtcdError> {
        let ask = Ask {
            method: Method::POST,
            path: "/v3/maintenance/snapshot",
            headers: &[("content-type", "application/json")],
            body: "{}".into(),
        };
        let reply = self.client.send(&ask, Duration::from_secs(60)).await?;
        let mut out = Vec::new();
        for chunk in serde_json::Deserializer::from_slice(&reply.body).into_iter::<Value>() {
            let chunk = chunk.map_err(|e| EtcdError::Odd(e.to_string()))?;
            let blob = chunk["result"]["blob"].as_str().and_then(unbase64);
            out.extend(blob.ok_or_else(|| EtcdError::Odd(chunk["error"].to_string()))?);
        }
        Ok(out)
    }
}

fn entries(v: &Value) -> Vec<Entry> {
    let kvs = v["kvs"].as_array().map(Vec::as_slice).unwrap_or_default();
    let entry = |kv: &Value| {
        Some(Entry {
            value: unbase64(kv["value"].as_str().unwrap_or_default())?,
            revision: number(&kv["mod_revision"])?,
        })
    };
    kvs.iter().filter_map(entry).collect()
}

/// 64-bit numbers are strings in the gateway's JSON.
fn number(v: &Value) -> Option<u64> {
    v.as_str()?.parse().ok()
}

/// The first key after all keys with this prefix.
fn past(prefix: &str) -> Vec<u8> {
    let mut end = prefix.as_bytes().to_vec();
    if let Some(last) = end.last_mut() {
        *last = last.saturating_add(1);
    }
    end
}
