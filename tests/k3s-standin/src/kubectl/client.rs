//! Sends requests to the API as kubectl does: over HTTPS, with the certificates in k3s.yaml.

use crate::base::http::{Ask, Client, Reply, unbase64};
use crate::base::paths::Paths;
use crate::base::tls::{Pair, Trust};
use crate::base::yaml;
use anyhow::{Context, Result};
use hyper::Method;
use serde_json::Value;
use std::time::Duration;

const UNREACHABLE: &str = "Unable to connect to the server";

/// The API has refused a request.
#[derive(Debug, thiserror::Error)]
#[error("Error from server ({reason}): {message}")]
pub struct Refused {
    reason: String,
    message: String,
    pub code: u16,
}

pub struct Api {
    client: Client,
    limit: Duration,
}

impl Api {
    pub fn open(paths: &Paths, limit: Duration) -> Result<Self> {
        let file = paths.kubeconfig();
        let text = std::fs::read_to_string(&file).context("The connection to the server localhost:8080 was refused - did you specify the right host or port?")?;
        let bad = || format!("error loading config file \"{}\"", file.display());
        let config = yaml::documents(&text).with_context(bad)?.into_iter().next().with_context(bad)?;
        let decoded =
            |value: &Value| value.as_str().and_then(unbase64).and_then(|b| String::from_utf8(b).ok());
        let cluster = &config["clusters"][0]["cluster"];
        let user = &config["users"][0]["user"];
        let ca = decoded(&cluster["certificate-authority-data"]).with_context(bad)?;
        let crt = decoded(&user["client-certificate-data"]).with_context(bad)?;
        let key = decoded(&user["client-key-data"]).with_context(bad)?;
        let url = cluster["server"].as_str().with_context(bad)?;
        let client = Client::of_url(url, &Trust::Ca(&ca), Some(Pair { crt: &crt, key: &key }))?;
        Ok(Self { client, limit })
    }

    pub async fn get(&self, path: &str) -> Result<Reply> {
        accepted(self.client.get(path, self.limit).await.context(UNREACHABLE)?)
    }

    pub async fn delete(&self, path: &str) -> Result<Reply> {
        self.send(Method::DELETE, path, "application/json", String::new()).await
    }

    pub async fn merge(&self, path: &str, patch: &Value) -> Result<Reply> {
        self.send(Method::PATCH, path, "application/merge-patch+json", patch.to_string()).await
    }

    pub async fn apply(&self, path: &str, manager: &str, object: &Value) -> Result<Reply> {
        let path = format!("{path}?fieldManager={manager}&force=true");
        self.send(Method::PATCH, &path, "application/apply-patch+yaml", object.to_string()).await
    }

    async fn send(&self, method: Method, path: &str, kind: &str, body: String) -> Result<Reply> {
        let ask = Ask { method, path, headers: &[("content-type", kind)], body: body.into() };
        accepted(self.client.send(&ask, self.limit).await.context(UNREACHABLE)?)
    }
}

fn accepted(reply: Reply) -> Result<Reply> {
    if reply.status < 300 {
        return Ok(reply);
    }
    let json = reply.json();
    let reason = json["reason"].as_str().unwrap_or("InternalError").to_owned();
    Err(Refused { reason, message: reply.message(), code: reply.status }.into())
}
