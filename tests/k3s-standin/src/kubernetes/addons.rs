//! Applies what k3s brings along and Muster relies on: CoreDNS, the RuntimeClass `nvidia`, and the CRD of HelmChartConfig.

use crate::api::kinds::Place;
use crate::base::http::Client;
use crate::base::yaml;
use crate::kubelet::heartbeat::{accepted, send};
use anyhow::Context;
use hyper::Method;

const ADDONS: &str = include_str!("addons.yaml");

pub async fn apply(api: &Client) -> anyhow::Result<()> {
    for object in yaml::documents(ADDONS)? {
        let path = Place::of(&object).context("an add-on has no name")?.path();
        let path = format!("{path}?fieldManager=k3s&force=true");
        accepted(&send(api, Method::PATCH, &path, "application/apply-patch+yaml", &object).await?)?;
    }
    Ok(())
}
